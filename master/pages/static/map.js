// Arrow key navigation on the agent map. Tab enters at the first tile, and leaves the map.

const DIRECTIONS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

/** Returns the center of a tile. */
const middle = (tile) => {
  const { left, top, width, height } = tile.getBoundingClientRect();
  return [left + width / 2, top + height / 2];
};

/** Handles arrow keys on any map, including one added by a live update. */
export function enable_arrow_keys() {
  document.addEventListener("keydown", (event) => {
    const tile = event.target.closest?.(".tiles a");
    const direction = DIRECTIONS[event.key];
    if (!tile || !direction || event.ctrlKey || event.altKey || event.metaKey) return;
    event.preventDefault();
    const [x, y] = middle(tile);
    let [nearest, least] = [null, Infinity];
    for (const other of tile.closest(".map").querySelectorAll(".tiles a")) {
      const [right, down] = middle(other).map((at, axis) => at - [x, y][axis]);
      const ahead = right * direction[0] + down * direction[1];
      const aside = Math.abs(right * direction[1]) + Math.abs(down * direction[0]);
      // Prefer a tile straight ahead to a closer one off to the side.
      if (ahead > 1 && ahead + 4 * aside < least) [nearest, least] = [other, ahead + 4 * aside];
    }
    nearest?.focus();
  });
}
