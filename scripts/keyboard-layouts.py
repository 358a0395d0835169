#!/usr/bin/python3
"""Prints crates/interfaces/web/assets/keyboards.js, from the XKB data of this machine. Needs libxkbcommon0."""

import ctypes
import json

LAYOUTS = {
    "us": "English (US)", "gb": "English (UK)", "be": "België / Belgique", "dk": "Dansk", "de": "Deutsch",
    "ch": "Deutsch (Schweiz)", "es": "Español", "fr": "Français", "it": "Italiano",
    "no": "Norsk", "pt": "Português", "br": "Português (Brasil)", "se": "Svenska / Suomi",
}
# The name of each key in browsers, with its code in Linux.
KEYS = {
    "Backquote": 41, **{f"Digit{digit}": 2 + index for index, digit in enumerate("1234567890")}, "Minus": 12, "Equal": 13,
    **{f"Key{letter}": 16 + index for index, letter in enumerate("QWERTYUIOP")}, "BracketLeft": 26, "BracketRight": 27,
    **{f"Key{letter}": 30 + index for index, letter in enumerate("ASDFGHJKL")}, "Semicolon": 39, "Quote": 40,
    "Backslash": 43, **{f"Key{letter}": 44 + index for index, letter in enumerate("ZXCVBNM")}, "Comma": 51, "Period": 52,
    "Slash": 53, "IntlBackslash": 86, "IntlRo": 89,
}
XKB_OFFSET = 8
# The keysyms of dead keys, with their combining accents.
ACCENTS = {0xFE50: "\u0300", 0xFE51: "\u0301", 0xFE52: "\u0302", 0xFE53: "\u0303", 0xFE57: "\u0308"}

xkb = ctypes.CDLL("libxkbcommon.so.0")
xkb.xkb_context_new.restype = xkb.xkb_keymap_new_from_names.restype = ctypes.c_void_p
context = ctypes.c_void_p(xkb.xkb_context_new(0))


def levels(layout):
    """Returns what each key gives alone, with Shift, and with AltGr; a space for nothing."""
    names = (ctypes.c_char_p * 5)(b"evdev", b"pc105", layout.encode(), b"", b"")
    keymap = ctypes.c_void_p(xkb.xkb_keymap_new_from_names(context, names, 0))

    def character(key, level):
        symbols = ctypes.POINTER(ctypes.c_uint32)()
        if not xkb.xkb_keymap_key_get_syms_by_level(keymap, key + XKB_OFFSET, 0, level, ctypes.byref(symbols)):
            return " "
        return ACCENTS.get(symbols[0]) or chr(xkb.xkb_keysym_to_utf32(symbols[0]) or 32)

    return [[character(key, level) for key in KEYS.values()] for level in range(3)]


def printed(layout, inherited):
    """Like levels(), but without most of what XKB adds to AltGr, and other systems lack."""
    plain, shifted, third = levels(layout)
    own = [it for it, other in zip(third, inherited) if it != other]
    is_printed = [
        (it.isascii() or it in "€£§" or it in ACCENTS.values()) and it not in plain + shifted and (it != other or it not in own)
        for it, other in zip(third, inherited)
    ]
    third = [it if keep and layout != "us" else " " for it, keep in zip(third, is_printed)]
    return ["".join(level).rstrip() for level in (plain, shifted, third)]


def literal(value):
    text = json.dumps(value, ensure_ascii=False)
    return "".join(f"\\u{ord(it):04x}" if it in ACCENTS.values() else it for it in text)


print("// Written by scripts/keyboard-layouts.py.\n")
print("export const KEYS = `")
for start in range(0, len(KEYS), 13):
    print("  " + " ".join(list(KEYS)[start:start + 13]))
print("`.trim().split(/\\s+/);\n")
print("// Each layout's name, and what the keys give alone, with Shift, and with AltGr. A combining accent is a dead key.")
print("export const LAYOUTS = {")
for layout, name in LAYOUTS.items():
    print(f"  {layout}: [")
    for text in [name, *printed(layout, levels("latin")[2])]:
        print(f"    {literal(text)},")
    print("  ],")
print("};")
