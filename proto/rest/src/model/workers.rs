//! `/v1/taskmanagers` and `/v1/blocklist`: the workers, in the format of Flink's TaskManagers, and their blocks.

use serde::{Deserialize, Serialize};

/// Response of `/v1/taskmanagers`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskManagersInfo {
    /// All registered workers.
    pub taskmanagers: Vec<TaskManagerInfo>,
}

/// One worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskManagerInfo {
    /// Its stable name.
    pub id: String,
    /// Where other workers reach it.
    pub path: String,
    /// Its machine; empty unless it is attached to the answering leader.
    #[serde(default)]
    pub node: String,
    /// Its availability zone; also empty if it names none.
    #[serde(default)]
    pub zone: String,
    /// Port of that address.
    pub data_port: u16,
    /// Flink's field for a JVM's own port; -1, since there is none.
    pub jmx_port: i32,
    /// When its last heartbeat came, in milliseconds since the epoch (a stamp in Flink too, despite the name); 0 if
    /// none has come to this leader.
    pub time_since_last_heartbeat: u64,
    /// Slots.
    pub slots_number: u32,
    /// Slots without a task.
    pub free_slots: u32,
    /// Subtasks in its slots.
    pub assigned_tasks: u32,
    /// What all its slots have together.
    pub total_resource: ResourceProfile,
    /// What its free slots have.
    pub free_resource: ResourceProfile,
    /// Its machine.
    pub hardware: HardwareDescription,
    /// Flink's field for the parts of a JVM's memory, as far as they mean something here.
    pub memory_configuration: MemoryConfiguration,
    /// The memory of its process, where Flink has that of a JVM.
    pub metrics: ProcessMetrics,
    /// Whether it is on the blocklist.
    pub blocked: bool,
    /// Why, and for how long; left out unless it is blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub block: Option<BlockInfo>,
    /// Whether a stream to this leader is open.
    pub attached: bool,
    /// One start of its process.
    pub incarnation: String,
    /// Its operating-system process.
    pub pid: u32,
    /// Its build.
    pub version: String,
    /// When it registered.
    pub registered: u64,
    /// What runs in its slots.
    #[serde(default)]
    pub allocated_slots: Vec<AllocatedSlot>,
}

/// Response of `GET /v1/blocklist`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlocklistInfo {
    /// By the workers' names.
    pub blocked: Vec<BlockInfo>,
}

/// A worker's block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BlockInfo {
    /// The worker.
    pub id: String,
    /// `network`, `storage`, `cpu` or `manual`.
    pub kind: String,
    /// The evidence, or the operator's words.
    pub cause: String,
    /// When it began, in milliseconds since the epoch.
    pub start_timestamp: u64,
    /// When it expires.
    pub end_timestamp: u64,
}

/// Body of `PUT /v1/blocklist/:worker`, which may also be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BlockRequest {
    /// Why, for other operators.
    pub cause: Option<String>,
    /// A duration, like `30 min`; by default `cluster.resource-blocklist.item.timeout`.
    pub timeout: Option<String>,
}

/// A slot that a job has taken.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AllocatedSlot {
    /// The job.
    pub job_id: String,
    /// Index of the subtasks that run there.
    pub subtask: u32,
    /// How many subtasks run there: one of each vertex that is wide enough.
    pub assigned_tasks: u32,
    /// Its share of the worker.
    pub resource: ResourceProfile,
}

/// Resources in Flink's format. A worker's slots share its processors and memory; each reports its share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResourceProfile {
    /// Processors.
    pub cpu_cores: f64,
    /// Megabytes.
    pub task_heap_memory: u32,
    /// Always 0: there is one kind of memory.
    pub task_off_heap_memory: u32,
    /// The same.
    pub managed_memory: u32,
    /// The same.
    pub network_memory: u32,
}

/// A worker's machine in Flink's format; 0 for what is not known, as on a follower.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HardwareDescription {
    /// Processors that it may use.
    pub cpu_cores: u32,
    /// Bytes that it may use.
    pub physical_memory: u64,
    /// Bytes of them that its process does not take yet.
    pub free_memory: u64,
    /// Always 0.
    pub managed_memory: u64,
}

/// Bytes that a worker's process may take.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemoryConfiguration {
    /// Without what a JVM takes for itself: all.
    pub total_flink_memory: u64,
    /// All.
    pub total_process_memory: u64,
}

/// Memory of a worker's process in Flink's format: all of it counts as heap, and the other fields are 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProcessMetrics {
    pub heap_used: u64,
    pub heap_committed: u64,
    pub heap_max: u64,
    pub non_heap_used: u64,
    pub non_heap_committed: u64,
    pub non_heap_max: u64,
    pub direct_count: u64,
    pub direct_used: u64,
    pub direct_max: u64,
    pub mapped_count: u64,
    pub mapped_used: u64,
    pub mapped_max: u64,
    pub netty_shuffle_memory_segments_available: u64,
    pub netty_shuffle_memory_segments_used: u64,
    pub netty_shuffle_memory_segments_total: u64,
    pub netty_shuffle_memory_available: u64,
    pub netty_shuffle_memory_used: u64,
    pub netty_shuffle_memory_total: u64,
    pub garbage_collectors: Vec<String>,
}
