// Keeps a refresh from moving what the viewer is about to use.

/**
 * Rows change places, so a list of links stands still while the pointer is on it. Returns whether that is so now.
 * @param {HTMLElement} section
 */
export function holdWhilePointedAt(section) {
  const hold = (/** @type {EventTarget | null} */ target) => section.classList.toggle("held", target instanceof Element && target.closest(".list:has(a)") !== null);
  section.addEventListener("pointerover", ({ target }) => hold(target));
  section.addEventListener("pointerleave", () => hold(null));
  addEventListener("hashchange", () => hold(null));
  return () => section.classList.contains("held");
}

/** @param {Element | null} element A link is known by its address, and the button of an event by its moment. */
function identity(element) {
  return element?.getAttribute("href") ?? element?.getAttribute("data-moment") ?? null;
}

/**
 * Runs a change of some content, after which the focus is on the same link or event as before.
 * @param {Element} parent
 * @param {HTMLElement | SVGElement} fallback It gets the focus if that one is gone.
 * @param {() => void} change
 */
export function keepingFocus(parent, fallback, change) {
  const focused = parent.contains(document.activeElement) ? identity(document.activeElement) : null;
  change();
  if (focused === null || identity(document.activeElement) === focused) return;
  const candidates = [...parent.querySelectorAll("a"), ...parent.querySelectorAll("button")];
  (candidates.find((element) => identity(element) === focused) ?? fallback).focus({ preventScroll: true });
}
