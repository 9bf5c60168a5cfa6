// @ts-check
// Keeps a gesture in the layer in which it began. A gesture is a click, tap or keystroke together with its repetitions, and a layer is a
// dialog, a menu, an offer to undo, or the page itself. If the first click of a double click opens or closes a layer, the second one lands
// on a control that the user has not seen, so the page ignores it.

/** @typedef {{layer: Element | null, time: number}} Gesture `time` is that of the latest repetition. */
/** @typedef {Gesture & {x: number, y: number, isPressed: boolean}} Press */
/** @typedef {Gesture & {key: string, target: EventTarget | null}} Keystroke */

/** This is longer than a slow double click, and shorter than reading a question takes. */
export const REACTION_MS = 700;
/** How far a repetition may be from the first press, in pixels. */
const MOUSE_SLOP = 8;
const FINGER_SLOP = 30;
const LAYERS = "dialog, .menu > div, .undo";
const DECIDING_KEYS = ["Enter", " ", "Escape"];

/** @type {Press | null} */
let press = null;
/** @type {Keystroke | null} */
let keystroke = null;
let dialogOpenedAt = 0;

/** A dialog that follows a slow request can open just before an impatient user presses again, so its opening prolongs a gesture. */
export function noteOpenedDialog() {
  dialogOpenedAt = performance.now();
}

export function guardGestures() {
  addEventListener("pointerdown", notePress, { capture: true });
  addEventListener("mousedown", checkPress, { capture: true });
  addEventListener("click", checkPress, { capture: true });
  addEventListener("keydown", checkKeystroke, { capture: true });
  // A dropped file is a new gesture, although it begins outside the page.
  addEventListener("drop", () => { press = null; }, { capture: true });
}

/** @type {(event: Event) => Element | null} */
const layerOf = ({ target }) => (target instanceof Element ? target.closest(LAYERS) : null);

/**
 * Uses the time at which the user acted, because a busy page handles an event much later.
 * @type {(event: Event, gesture: Gesture) => boolean}
 */
const followsSoon = ({ timeStamp }, { time }) => timeStamp - Math.max(time, dialogOpenedAt) < REACTION_MS;

/** @param {Event} event */
function ignore(event) {
  event.preventDefault();
  event.stopPropagation();
}

/** @param {PointerEvent} event */
function notePress(event) {
  const { clientX: x, clientY: y, timeStamp: time } = event;
  const slop = event.pointerType === "mouse" ? MOUSE_SLOP : FINGER_SLOP;

  if (press && followsSoon(event, press) && Math.hypot(x - press.x, y - press.y) <= slop) press = { ...press, time, isPressed: true };
  else press = { layer: layerOf(event), time, x, y, isPressed: true };
  keystroke = null;
}

/** @param {MouseEvent} event */
function checkPress(event) {
  // Scripts, keyboards and some screen readers click without a press.
  if (!press?.isPressed || !event.isTrusted || event.detail === 0) return;

  if (layerOf(event) !== press.layer) ignore(event);
  if (event.type === "click") press.isPressed = false;
}

/** @param {KeyboardEvent} event */
function checkKeystroke(event) {
  const { key, target, timeStamp: time } = event;

  if (keystroke && isStray(event, keystroke)) {
    keystroke.time = time;
    ignore(event);
  } else keystroke = { layer: layerOf(event), time, key, target };
  press = null;
}

/**
 * Returns whether a key repeats the previous one, but would act on something else.
 * @param {KeyboardEvent} event
 * @param {Keystroke} previous
 * @returns {boolean}
 */
function isStray(event, previous) {
  if (event.key !== previous.key || !DECIDING_KEYS.includes(event.key)) return false;

  // Typing continues in the conflict dialog.
  const isTyping = event.key !== "Escape" && [event.target, previous.target].every((target) => target instanceof HTMLTextAreaElement);
  if (isTyping) return false;

  if (event.repeat) return event.target !== previous.target;
  return followsSoon(event, previous) && layerOf(event) !== previous.layer;
}
