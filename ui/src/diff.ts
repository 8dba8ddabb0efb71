// The difference between two texts by lines. Pure.

/** Replaces the lines from `start` up to `end` of the old text by `lines`. */
export type Hunk = { start: number; end: number; lines: string[] };

/** The search needs memory in the square of the number of changed lines. Beyond this number, they become one hunk. */
const MAX_EDITS = 2000;

/** The shortest list of changes, by Myers' algorithm. */
export function diff(before: string[], after: string[]): Hunk[] {
  // rounds[d][i] is the furthest line of `before` that d edits reach, if i of them are deletions.
  const rounds: Int32Array[] = [];
  const isInsertion = (edits: number, i: number) => i === 0 || (i < edits && rounds[edits - 1][i - 1] < rounds[edits - 1][i]);
  for (let edits = 0; edits <= MAX_EDITS; edits++) {
    const round = new Int32Array(edits + 1);
    rounds.push(round);
    for (let i = 0; i <= edits; i++) {
      let x = edits === 0 ? 0 : isInsertion(edits, i) ? rounds[edits - 1][i] : rounds[edits - 1][i - 1] + 1;
      let y = x - 2 * i + edits;
      while (x < before.length && y < after.length && before[x] === after[y]) [x, y] = [x + 1, y + 1];
      round[i] = x;
      if (x >= before.length && y >= after.length) return backtrack(edits, i);
    }
  }
  return [{ start: 0, end: before.length, lines: after }];

  function backtrack(edits: number, i: number): Hunk[] {
    const hunks: Hunk[] = [];
    for (; edits > 0; edits--) {
      const inserts = isInsertion(edits, i);
      if (!inserts) i--;
      const start = rounds[edits - 1][i];
      const end = inserts ? start : start + 1;
      if (hunks[0]?.start !== end) hunks.unshift({ start, end, lines: [] });
      hunks[0].start = start;
      if (inserts) hunks[0].lines.unshift(after[start - 2 * i + edits - 1]);
    }
    return hunks;
  }
}
