// DOM diffing: patches a fragment in place, which preserves the selection, focus and scroll position.

const SVG = "http://www.w3.org/2000/svg";

const same = (one, other) =>
  one.nodeType === other.nodeType && one.nodeName === other.nodeName && one.id === other.id && one.dataset?.key === other.dataset?.key;

/** Patches `old` to match `next`. */
export function morph(old, next) {
  // Native comparison is much faster than walking the tree. It is limited to SVG, because tables may have deferred changes.
  if (old.namespaceURI === SVG && old.isEqualNode(next)) return;
  for (const { name } of [...old.attributes]) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  if (old.nodeName === "TBODY" && is_in_use(old) && differs(old, next)) return defer_rows(old, next);
  old.parentElement?.querySelector(":scope > .waiting")?.remove();
  children(old, next);
}

function children(old, next) {
  const keyed = new Map([...old.children].filter((child) => child.dataset.key).map((child) => [child.dataset.key, child]));
  let at = old.firstChild;
  for (const wanted of [...next.childNodes]) {
    const known = wanted.dataset?.key && keyed.get(wanted.dataset.key);
    if (known && known !== at) old.insertBefore(known, at);
    const here = known || at;
    if (here && same(here, wanted)) {
      if (here.nodeType === Node.ELEMENT_NODE) morph(here, wanted);
      else if (here.data !== wanted.data && !selected(here)) here.data = wanted.data;
      at = here.nextSibling;
    } else {
      const added = document.adoptNode(wanted);
      if (added.nodeName === "TR") added.classList.add("new");
      old.insertBefore(added, at);
    }
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

const selected = (node) => {
  const selection = getSelection();
  return selection && !selection.isCollapsed && selection.containsNode(node, true);
};

/** Returns true if the pointer or the focus is on these rows. */
const is_in_use = (body) => body.matches(":hover") || body.contains(document.activeElement);

const keys = (body) => [...body.children].map((row) => row.dataset.key);

const differs = (old, next) => keys(old).join("\n") !== keys(next).join("\n");

/** Updates cells only. Rows are added, removed or reordered when the user asks or the pointer leaves. */
function defer_rows(old, next) {
  const rows = new Map([...next.children].map((row) => [row.dataset.key, row]));
  const known = new Set(keys(old));
  let changes = [...rows.keys()].filter((key) => !known.has(key)).length;
  for (const row of old.children) {
    const wanted = rows.get(row.dataset.key);
    if (wanted) morph(row, wanted.cloneNode(true));
    else changes++;
  }
  const scroll = old.closest(".scroll");
  let button = scroll.previousElementSibling;
  if (!button?.classList.contains("waiting")) {
    button = document.createElement("button");
    button.className = "btn small waiting";
    scroll.before(button);
    old.closest("table").addEventListener("pointerleave", () => button.click(), { once: true });
  }
  button.textContent = changes ? `${changes} changes` : "order changed";
  button.onclick = () => {
    button.remove();
    children(old, next);
  };
}
