// Finds the fewest lines to remove and add to turn one list of lines into another, by Myers's algorithm.

/** The search gives up at either limit, so that the page keeps responding. Repeated lines need the most comparisons. */
const EDITS_MAX_COUNT = 2_000;
const COMPARISONS_MAX_COUNT = 10_000_000;

/**
 * Returns the steps in order, or null at a limit. A step removes or adds one `line`, as its `sign` says, and then keeps
 * the lines of `before` from `start` up to `end`. The first step has no sign, and only keeps lines.
 */
export function diff(before, after) {
  // For each number of removals, this has the last step of the path that gets furthest with the edits so far.
  let paths = [];
  let comparisons = 0;
  for (let edits = 0; edits <= EDITS_MAX_COUNT; edits++) {
    const longer = [];
    for (let removals = 0; removals <= edits; removals++) {
      const isRemoval = removals === edits || (removals > 0 && paths[removals - 1].end >= paths[removals].end);
      const previous = paths[isRemoval ? removals - 1 : removals];
      const start = previous ? previous.end + Number(isRemoval) : 0;
      // A kept line is this much further down in `after`.
      const shift = edits - 2 * removals;
      let end = start;
      while (end < before.length && before[end] === after[end + shift]) end++;
      const line = isRemoval ? before[start - 1] : after[start + shift - 1];
      const step = { previous, sign: previous && (isRemoval ? "-" : "+"), line, start, end };
      if (end === before.length && end + shift === after.length) return pathTo(step);
      comparisons += end - start;
      if (comparisons > COMPARISONS_MAX_COUNT) return null;
      longer.push(step);
    }
    paths = longer;
  }
  return null;
}

function pathTo(last) {
  const steps = [];
  for (let step = last; step; step = step.previous) steps.push(step);
  return steps.reverse();
}
