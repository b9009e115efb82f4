// Shows what a task writes while it writes it.
import { follow } from "./live.js";

/** So much text stays on the page; what came before is in the file. */
const LETTERS = 2_000_000;
/** The text is in blocks of about so many letters, since a browser lays out a whole block again when it grows. */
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
  let waiting = "";
  const draw = () => {
    append(waiting);
    if (follows) to_end();
    else missed += waiting.split("\n").length - 1;
    waiting = "";
    show();
  };

  let end = Number(log.dataset.end);
  const events = {
    log: (event) => {
      const first = event.data.indexOf("\n");
      end = Number(event.data.slice(0, first));
      // Once for each picture: a browser that is slower than the task must not fall behind.
      if (!waiting) requestAnimationFrame(draw);
      waiting = (waiting + event.data.slice(first + 1)).slice(-LETTERS);
    },
  };
  follow(document.body.dataset.live, events, () => `&from=${end}`);
  to_end();
  show();
}

/** Returns what appends text, and takes the oldest away. */
function blocks(log) {
  const begin = () => log.appendChild(document.createElement("span"));
  const there = [...log.childNodes];
  let letters = log.textContent.length;
  let last = begin();
  last.append(...there);
  return (text) => {
    letters += text.length;
    const length = last.textContent.length + text.length;
    // A block ends with a line, unless that never ends.
    const cut = length < BLOCK ? 0 : text.lastIndexOf("\n") + 1 || (length > 16 * BLOCK ? text.length : 0);
    if (cut) {
      last.append(text.slice(0, cut));
      last = begin();
    }
    last.append(text.slice(cut));
    while (letters > LETTERS && log.childNodes.length > 2) {
      letters -= log.firstChild.textContent.length;
      log.firstChild.remove();
    }
  };
}
