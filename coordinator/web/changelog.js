// The table that a query's changes add up to, and the changes that take it back to a checkpoint after a restart.

/** Beyond it the oldest rows are dropped, so that a long query does not fill the browser's memory. */
export const ROWS_MAX = 100_000;
/** The changes that are kept until a checkpoint covers them. */
const PENDING_MAX = 500_000;
const INVERSES = {'+I': '-D', '-D': '+I', '+U': '-U', '-U': '+U'};

/** Rows in the order in which they came. An update stays where its row was. */
export class MaterializedTable {
  /** Slots `{fields}` in their order, and by the text of their fields. */
  slots = new Set();
  byFields = new Map();
  /** The slot of the last `-U`, for the `+U` behind it. */
  vacated = null;
  hasDroppedRows = false;

  apply({kind, fields}) {
    const vacated = this.vacated;
    this.vacated = null;
    if (vacated && kind !== '+U') this.slots.delete(vacated);
    if (kind.startsWith('-')) {
      const slot = this.unlink(fields, equal => equal.pop());
      if (kind === '-U') this.vacated = slot;
      else this.slots.delete(slot);
      return;
    }
    const slot = Object.assign((kind === '+U' && vacated) || {}, {fields});
    const key = JSON.stringify(fields);
    if (!this.byFields.has(key)) this.byFields.set(key, []);
    this.byFields.get(key).push(slot);
    this.slots.add(slot);
    if (this.slots.size > ROWS_MAX) {
      // A new iterator would skip all deleted slots again, for each row.
      this.byAge ??= this.slots.values();
      const oldest = this.byAge.next().value;
      this.hasDroppedRows = true;
      this.slots.delete(this.unlink(oldest.fields, equal => equal.splice(equal.indexOf(oldest), 1)[0]));
    }
  }

  unlink(fields, pick) {
    const key = JSON.stringify(fields);
    const equal = this.byFields.get(key) ?? [];
    const slot = pick(equal);
    if (!equal.length) this.byFields.delete(key);
    return slot;
  }

  rows() {
    return [...this.slots].filter(slot => slot !== this.vacated);
  }
}

/** A restarted query computes the rows since a checkpoint again. cli/src/shell/replay.rs has the same rule. */
export class UndoLog {
  restarts = 0;
  completed = 0;
  /** `{row, after}`: the changes that no completed checkpoint covers, each with the checkpoint that it follows. */
  pending = [];
  /** A restart from an older checkpoint repeats changes that are forgotten. */
  checkpointMin = 0;

  /** The changes that undo what a restart has voided, if the page reports one. Null if they are not known. */
  rewind({restarts, restored_checkpoint: restored}) {
    if (restarts <= this.restarts) return [];
    // An attempt that no page has shown may have restored an older checkpoint, and then completed this one.
    const isUncertain = restarts > this.restarts + 1 && restored > this.completed && this.pending.length > 0;
    if (isUncertain || restored < this.checkpointMin) return null;
    this.restarts = restarts;
    this.forgetBefore(restored);
    return this.pending.splice(0).reverse().map(({row}) => ({kind: INVERSES[row.kind], fields: row.fields}));
  }

  /** Remembers the first rows of a page. */
  add({after_checkpoints: after, completed_checkpoint: completed}, rows) {
    if (completed > this.completed) this.forgetBefore((this.completed = completed));
    rows.forEach((row, at) => this.pending.push({row, after: after[at]}));
    if (this.pending.length > PENDING_MAX) this.forgetBefore(Infinity);
  }

  forgetBefore(checkpoint) {
    for (const {after} of this.pending) if (after < checkpoint) this.checkpointMin = Math.max(this.checkpointMin, after + 1);
    this.pending = this.pending.filter(({after}) => after >= checkpoint);
  }
}
