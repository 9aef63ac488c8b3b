"""The settings and the jobs of the test, as format strings."""

# Patient, so that only the test's own faults happen on a busy machine.
SETTINGS = """
high-availability.type: yarn
high-availability.cluster-id: trial
high-availability.raft.profile: relaxed
heartbeat.timeout: 10 s
execution.checkpointing.dir: {storage}/checkpoints
jobmanager.rpc.port: {rpc}
rest.port: {rest}
taskmanager.numberOfTaskSlots: 2
taskmanager.memory.process.size: 1 gb
yarn:
  application.queue: streams
  staging-directory: {storage}/staging
  coordinator.data-dir: {work}/disks
  coordinator.replace-after: 15 s
"""

# Number n has the time of n milliseconds, so each window holds a thousand numbers under ten keys.
JOB = """
SET 'parallelism.default' = '3';
SET 'taskmanager.load-balance.mode' = 'SLOTS';
SET 'execution.checkpointing.interval' = '2 s';
SET 'restart-strategy.exponential-delay.max-backoff' = '2 s';
CREATE TABLE numbers (n BIGINT, k AS MOD(n, 10), ts AS TO_TIMESTAMP_LTZ(n, 3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
WITH ('connector' = 'datagen', 'rows-per-second' = '1000',
      'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '99999999');
CREATE TABLE copies (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{out}/copies', 'format' = 'csv');
CREATE TABLE sums (lowest BIGINT, c BIGINT, s BIGINT) WITH ('connector' = 'filesystem', 'path' = '{out}/sums', 'format' = 'csv');
EXECUTE STATEMENT SET BEGIN
  INSERT INTO copies SELECT n FROM numbers;
  INSERT INTO sums SELECT MIN(n), COUNT(*), SUM(n)
  FROM TABLE(TUMBLE(TABLE numbers, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, k;
END;
"""

READ_A_FILE = """
SET 'restart-strategy.type' = 'none';
CREATE TABLE file (line BYTES) WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'raw');
CREATE TABLE nowhere (line BYTES) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT line FROM file;
"""
