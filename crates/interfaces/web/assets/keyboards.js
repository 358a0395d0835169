// Written by scripts/keyboard-layouts.py.

export const KEYS = `
  Backquote Digit1 Digit2 Digit3 Digit4 Digit5 Digit6 Digit7 Digit8 Digit9 Digit0 Minus Equal
  KeyQ KeyW KeyE KeyR KeyT KeyY KeyU KeyI KeyO KeyP BracketLeft BracketRight KeyA
  KeyS KeyD KeyF KeyG KeyH KeyJ KeyK KeyL Semicolon Quote Backslash KeyZ KeyX
  KeyC KeyV KeyB KeyN KeyM Comma Period Slash IntlBackslash IntlRo
`.trim().split(/\s+/);

// Each layout's name, and what the keys give alone, with Shift, and with AltGr. A combining accent is a dead key.
export const LAYOUTS = {
  us: [
    "English (US)",
    "`1234567890-=qwertyuiop[]asdfghjkl;'\\zxcvbnm,./<",
    "~!@#$%^&*()_+QWERTYUIOP{}ASDFGHJKL:\"|ZXCVBNM<>?>",
    "",
  ],
  gb: [
    "English (UK)",
    "`1234567890-=qwertyuiop[]asdfghjkl;'#zxcvbnm,./\\",
    "¬!\"£$%^&*()_+QWERTYUIOP{}ASDFGHJKL:@~ZXCVBNM<>?|",
    "    €                  \u0308\u0303         \u0301\u0302\u0300",
  ],
  be: [
    "België / Belgique",
    "²&é\"'(§è!çà)-azertyuiop\u0302$qsdfghjklmùµwxcvbn,;:=<",
    "³1234567890°_AZERTYUIOP\u0308*QSDFGHJKLM%£WXCVBN?./+>",
    " |@#  ^  {}    €       []          \u0301\u0300         \u0303\\",
  ],
  dk: [
    "Dansk",
    "½1234567890+\u0301qwertyuiopå\u0308asdfghjklæø'zxcvbnm,.-<",
    "§!\"#¤%&/()=?\u0300QWERTYUIOPÅ\u0302ASDFGHJKLÆØ*ZXCVBNM;:_>",
    "  @£$  {[]} |  €        \u0303                      \\",
  ],
  de: [
    "Deutsch",
    "\u03021234567890ß\u0301qwertzuiopü+asdfghjklöä#yxcvbnm,.-<",
    "°!\"§$%&/()=?\u0300QWERTZUIOPÜ*ASDFGHJKLÖÄ'YXCVBNM;:_>",
    "       {[]}\\ @ €       \u0308~                      |",
  ],
  ch: [
    "Deutsch (Schweiz)",
    "§1234567890'\u0302qwertzuiopü\u0308asdfghjklöä$yxcvbnm,.-<",
    "°+\"*ç%&/()=?\u0300QWERTZUIOPè!ASDFGHJKLéà£YXCVBNM;:_>",
    " |@#   |   \u0301\u0303  €       []          {}          \\",
  ],
  es: [
    "Español",
    "º1234567890'¡qwertyuiop\u0300+asdfghjklñ\u0301çzxcvbnm,.-<",
    "ª!\"·$%&/()=?¿QWERTYUIOP\u0302*ASDFGHJKLÑ\u0308ÇZXCVBNM;:_>",
    "\\|@#~          €       []         \u0303{}",
  ],
  fr: [
    "Français",
    "²&é\"'(-è_çà)=azertyuiop\u0302$qsdfghjklmù*wxcvbn,;:!<",
    "~1234567890°+AZERTYUIOP\u0308£QSDFGHJKLM%µWXCVBN?./§>",
    "   #{[|`\\^@]}  €         @          \u0300      \u0301",
  ],
  it: [
    "Italiano",
    "\\1234567890'ìqwertyuiopè+asdfghjklòàùzxcvbnm,.-<",
    "|!\"£$%&/()=?^QWERTYUIOPé*ASDFGHJKLç°§ZXCVBNM;:_>",
    "       {  }`~  €       []         @#\u0300       \u0301",
  ],
  no: [
    "Norsk",
    "|1234567890+\\qwertyuiopå\u0308asdfghjkløæ'zxcvbnm,.-<",
    "§!\"#¤%&/()=?\u0300QWERTYUIOPÅ\u0302ASDFGHJKLØÆ*ZXCVBNM;:_>",
    "  @£$  {[]} \u0301  €        \u0303",
  ],
  pt: [
    "Português",
    "\\1234567890'«qwertyuiop+\u0301asdfghjklçº\u0303zxcvbnm,.-<",
    "|!\"#$%&/()=?»QWERTYUIOP*\u0300ASDFGHJKLÇª\u0302ZXCVBNM;:_>",
    "  @£§  {[]}    €       \u0308",
  ],
  br: [
    "Português (Brasil)",
    "'1234567890-=qwertyuiop\u0301[asdfghjklç\u0303]zxcvbnm,.;\\/",
    "\"!@#$%\u0308&*()_+QWERTYUIOP\u0300{ASDFGHJKLÇ\u0302}ZXCVBNM<>:|?",
    "    £       §                      ~",
  ],
  se: [
    "Svenska / Suomi",
    "§1234567890+\u0301qwertyuiopå\u0308asdfghjklöä'zxcvbnm,.-<",
    "½!\"#¤%&/()=?\u0300QWERTYUIOPÅ\u0302ASDFGHJKLÖÄ*ZXCVBNM;:_>",
    "  @£$€ {[]}\\   €        \u0303                      |",
  ],
};
