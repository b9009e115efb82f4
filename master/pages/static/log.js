// Live tail of a task's output.
import { follow } from "./live.js";

/** The maximum number of characters kept on the page. */
const CHARS_MAX = 2_000_000;
/** The approximate block size in characters. Browsers lay out a whole block again when it grows. */
const BLOCK = 16_000;

/** Follows the end of a file. */
export function tail(log) {
  const tools = document.createElement("p");
  tools.className = "log-tools";
  const button = document.createElement("button");
  button.className = "btn small";
  const below = document.createElement("span");
  below.setAttribute("role", "status");
  tools.append(button, below);
  log.before(tools);
  let follows = true;
  let missed = 0;

  const to_end = () => (log.scrollTop = log.scrollHeight);
  const show = () => {
    button.textContent = follows ? "Following" : "Follow";
    button.setAttribute("aria-pressed", follows);
    below.textContent = missed ? `${missed} new lines below` : "";
  };
  const set = (value) => {
    follows = value;
    if (follows) {
      missed = 0;
      to_end();
    }
    show();
  };
  button.addEventListener("click", () => set(!follows));
  log.addEventListener("scroll", () => {
    const at_end = log.scrollHeight - log.scrollTop - log.clientHeight < 24;
    if (at_end !== follows) set(at_end);
  });

  const append = blocks(log);
  /** The spans that are not drawn yet, each as `[class, text]`. */
  let waiting = [];
  const draw = () => {
    for (const [style, text] of waiting) {
      append(style, text);
      if (!follows) missed += text.split("\n").length - 1;
    }
    if (follows) to_end();
    waiting = [];
    show();
  };

  let end = Number(log.dataset.end);
  const events = {
    log: (event) => {
      const first = event.data.indexOf("\n");
      end = Number(event.data.slice(0, first));
      // Draw once per animation frame, so that a slow browser does not fall behind.
      if (!waiting.length) requestAnimationFrame(draw);
      waiting = waiting.concat(JSON.parse(event.data.slice(first + 1)));
      let chars = 0;
      waiting.splice(0, waiting.findLastIndex(([, text]) => (chars += text.length) > CHARS_MAX) + 1);
    },
  };
  follow(document.body.dataset.live, events, () => `&from=${end}`);
  to_end();
  show();
}

const span = (className, textContent = "") => Object.assign(document.createElement("span"), { className, textContent });

/** Returns a function that appends styled text and drops the oldest. */
function blocks(log) {
  const begin = () => log.appendChild(span("block"));
  const there = [...log.childNodes];
  let chars = log.textContent.length;
  let length = chars;
  let last = begin();
  for (const node of there) last.append(node);
  const add = (style, text) => text && last.append(style ? span(style, text) : text);
  return (style, text) => {
    chars += text.length;
    length += text.length;
    // End a block at a line break, unless the line is very long.
    const cut = length < BLOCK ? 0 : text.lastIndexOf("\n") + 1 || (length > 16 * BLOCK ? text.length : 0);
    if (cut) {
      add(style, text.slice(0, cut));
      last = begin();
      length = text.length - cut;
    }
    add(style, text.slice(cut));
    while (chars > CHARS_MAX && log.childNodes.length > 2) {
      chars -= log.firstChild.textContent.length;
      log.firstChild.remove();
    }
  };
}
