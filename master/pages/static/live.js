// Keeps a page up to date by one stream, which is closed while nobody sees the page.
import { morph } from "./morph.js";

const STALE = 5_000;
const BAND = 15_000;
const RETRY = [500, 1_000, 2_000, 4_000, 8_000];

/** Listens to the changes of a page; `events` are for those of its own. `more` adds to the address of each new stream. */
export function follow(address, events = {}, more = () => "") {
  const fresh = document.getElementById("fresh");
  const band = document.getElementById("band");
  const as_of = fresh.textContent.trim();
  let source = null;
  let heard = Date.now();
  let at = as_of.replace(/^As of /, "");
  let tries = 0;
  let timer = 0;

  const show = () => {
    const silent = Date.now() - heard;
    const is_live = source && silent < STALE;
    const shape = document.createElement("i");
    shape.className = is_live ? "st" : "st away";
    fresh.replaceChildren(shape, is_live ? "Live" : `${Math.round(silent / 1000)} s old`);
    const late = silent >= BAND;
    if (late) band.firstElementChild.textContent = `As of ${at}. Trying again. Numbers may have changed since.`;
    band.hidden = !late;
    document.body.classList.toggle("stale", late);
  };

  const open = () => {
    clearTimeout(timer);
    if (source || document.hidden) return;
    source = new EventSource(address + more());
    // A stream begins with all parts. Others have gone while the page had none.
    let first = new Set();
    source.addEventListener("beat", (event) => {
      if (first?.size) for (const old of document.querySelectorAll("main .cols > section")) if (!first.has(old.id)) old.remove();
      first = null;
      const [time, build] = event.data.split("\n");
      [heard, at, tries] = [Date.now(), time, 0];
      const is_busy = document.querySelector("dialog[open]") || document.activeElement?.value;
      if (build !== document.body.dataset.build && !is_busy) location.reload();
      show();
    });
    source.addEventListener("part", (event) => {
      const end = event.data.indexOf("\n");
      const [id, before] = event.data.slice(0, end).split(" ");
      first?.add(id);
      part(id, before, event.data.slice(end + 1));
    });
    for (const [name, take] of Object.entries(events)) source.addEventListener(name, take);
    source.onerror = () => {
      close();
      timer = setTimeout(open, RETRY[Math.min(tries++, RETRY.length - 1)]);
    };
  };
  const close = () => {
    source?.close();
    source = null;
  };

  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  addEventListener("pagehide", close);
  addEventListener("pageshow", open);
  setInterval(show, 1_000);
  open();
}

/** Puts a part of the page in the place of the same part. What the server writes has no text of users in its markup. */
function part(id, before, html) {
  const old = document.getElementById(id);
  const next = new DOMParser().parseFromString(html, "text/html").getElementById(id);
  if (!next) return old?.remove();
  if (old) morph(old, next);
  else place(next, before);
  if (id === "answer") document.title = next.dataset.title;
}

/** A part that was not there stands behind the one before it. */
function place(next, before) {
  const columns = document.querySelector("main .cols");
  const anchor = document.getElementById(before);
  const part = document.adoptNode(next);
  if (anchor?.parentElement === columns) anchor.after(part);
  else columns?.prepend(part);
}
