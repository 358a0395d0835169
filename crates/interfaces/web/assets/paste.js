// Types a text on the guest's keyboard. That needs no agent, and so works in an installer and at a login prompt.
//
// A virtual keyboard has key positions, not characters, so the user names the layout that the guest has.

const { KEYS, LAYOUTS } = await import(`./keyboards.js${new URL(import.meta.url).search}`);

// QEMU passes on one press or release in 10 ms, and drops those that overflow its queue.
const EVENT_DELAY_MS = 12;
const MAX_CHARACTERS = 10000;

// A key is its X11 keysym and its position. QEMU uses the position, unless the instance has a keymap.
const SHIFT = [0xffe1, "ShiftLeft"];
const ALT_GR = [0xfe03, "AltRight"];
const CAPS_LOCK = [0xffe5, "CapsLock"];
const SPACE = [0x20, "Space"];
const MODIFIERS = [[], [SHIFT], [ALT_GR]];
// The keysym of each dead key, and what it gives before a space if that is the same on all systems.
const ACCENTS = {
  "\u0300": [0xfe50, "`"],
  "\u0301": [0xfe51],
  "\u0302": [0xfe52, "^"],
  "\u0303": [0xfe53, "~"],
  "\u0308": [0xfe57],
};

// Returns the chords that type each character of a layout. A chord is keys that are held together.
function chordsOf(layout) {
  const [, ...levels] = LAYOUTS[layout];
  const chords = new Map([
    [" ", [[SPACE]]],
    ["\t", [[[0xff09, "Tab"]]]],
    ["\n", [[[0xff0d, "Enter"]]]],
  ]);
  const add = (character, way) => character && !chords.has(character) && chords.set(character, way);
  levels.forEach((characters, level) =>
    [...characters].forEach((character, index) => {
      const keysym = ACCENTS[character]?.[0] ?? character.codePointAt(0);
      add(character, [[...MODIFIERS[level], [keysym, KEYS[index]]]]);
    }),
  );
  for (const [accent, [, alone]] of Object.entries(ACCENTS)) {
    const deadKey = chords.get(accent);
    if (!deadKey) continue;
    chords.delete(accent);
    add(alone, [...deadKey, [SPACE]]);
    for (const letter of "aeinouAEINOU") {
      const composed = (letter + accent).normalize();
      // A Linux console composes only these.
      if (/^[À-ÿ]$/.test(composed)) add(composed, [...deadKey, ...chords.get(letter)]);
    }
  }
  return chords;
}

// Sends the releases with the presses, so that no key repeats while the page waits.
function press(screen, chords) {
  for (const chord of chords) {
    for (const [keysym, code] of chord) screen.sendKey(keysym, code, true);
    for (const [keysym, code] of chord.toReversed()) screen.sendKey(keysym, code, false);
  }
  return new Promise((resolve) => setTimeout(resolve, 2 * chords.flat().length * EVENT_DELAY_MS));
}

// `connectedScreen` returns noVNC's object while it is connected.
export function setUpPaste(connectedScreen) {
  const [panel, opener, text, layout, start, stop, status] = ["", "-open", "-text", "-layout", "-start", "-stop", "-status"].map(
    (suffix) => document.getElementById(`paste${suffix}`),
  );
  const say = (message, ...values) => (status.textContent = status.dataset[message].replace(/{}/g, () => values.shift()));
  const remembered = `layout:${location.pathname}`;
  for (const [id, [name]] of Object.entries(LAYOUTS)) layout.add(new Option(name, id, false, id === localStorage.getItem(remembered)));
  layout.oninput = () => localStorage.setItem(remembered, layout.value);
  opener.onclick = () => {
    panel.hidden = !panel.hidden;
    opener.ariaExpanded = !panel.hidden;
    text.focus();
  };
  let isStopped;
  stop.onclick = () => (isStopped = true);

  start.onclick = async () => {
    const characters = [...text.value.replace(/^\ufeff/, "").normalize()];
    const [chords, screen] = [chordsOf(layout.value), connectedScreen()];
    const missing = characters.find((character) => !chords.has(character));
    // Half a command can do harm, so nothing is typed unless all can be.
    if (missing) return say("missing", `${missing} (U+${missing.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")})`);
    if (characters.length > MAX_CHARACTERS) return say("long", MAX_CHARACTERS);
    if (!screen) return say("absent");

    [isStopped, start.hidden, stop.hidden, text.readOnly] = [false, true, false, true];
    stop.focus();
    // noVNC has no public way to tell. With the guest's Caps Lock on, a password would arrive in the other case.
    const capsLock = screen._remoteCapsLock ? [[CAPS_LOCK]] : [];
    await press(screen, capsLock);
    let sent = 0;
    // A new connection may lead to a guest that has booted again, so the typing ends with its own.
    while (sent < characters.length && !isStopped && connectedScreen() === screen) {
      say("progress", sent, characters.length);
      await press(screen, chords.get(characters[sent++]));
    }
    await press(screen, capsLock);
    [start.hidden, stop.hidden, text.readOnly] = [false, true, false];
    if (sent < characters.length || connectedScreen() !== screen) return say("stopped", sent, characters.length);
    // It may be a password.
    text.value = "";
    say("done", sent);
    screen.focus();
  };
}
