//! The limits that all connections of a server share. Past one, the connection with the largest share is closed.

use super::ServerCore;
use super::connection::{ClientConnection, ConnectionId};
use bytes::Bytes;
use holdfast_tree::WatchTable;
use std::collections::BTreeMap;

/// The paths of all watches may take this many bytes for each watch that `zookeeper.max-watches` allows.
const WATCH_PATH_BYTES: usize = 256;
/// Replies and events that all clients together have not read, and their large requests that have not begun.
pub(super) const BUFFERED_BYTES_MAX: usize = 512 << 20;
/// They are added up at every tick, and whenever this many bytes of replies were produced.
pub(super) const BUFFERED_CHECK_BYTES: usize = 16 << 20;
/// Less input does not count. Only a raised `zookeeper.max-request-size` allows this much.
const COUNTED_INPUT_BYTES_MIN: usize = 2 << 20;

fn payloads(connection: &ClientConnection) -> impl Iterator<Item = &Bytes> {
    connection.output.payloads().chain(&connection.writing_payloads)
}

impl ServerCore {
    /// The bytes of each connection. A payload is divided among those that share it.
    fn buffered_bytes(&self) -> Vec<(usize, ConnectionId)> {
        let mut holders: BTreeMap<*const u8, usize> = BTreeMap::new();
        for payload in self.connections.values().flat_map(payloads) {
            *holders.entry(payload.as_ptr()).or_default() += 1;
        }
        let share = |connection: &ClientConnection| {
            let saved = |payload: &Bytes| payload.len() - payload.len() / holders[&payload.as_ptr()];
            let saved_bytes: usize = payloads(connection).map(saved).sum();
            let input_bytes = Some(connection.input.len()).filter(|bytes| *bytes >= COUNTED_INPUT_BYTES_MIN);
            let bytes =
                connection.output.len() + connection.writing_bytes - saved_bytes + input_bytes.unwrap_or(0);
            (bytes, connection.id)
        };
        self.connections
            .values()
            .map(share)
            .filter(|(bytes, _)| *bytes > 0)
            .collect()
    }

    /// Closes the connection with the most buffered bytes while there are too many.
    pub(super) fn enforce_buffer_limit(&mut self) {
        self.context.unchecked_bytes = 0;
        let mut shares = self.buffered_bytes();
        let mut total: usize = shares.iter().map(|(bytes, _)| bytes).sum();
        if total <= BUFFERED_BYTES_MAX {
            return;
        }
        shares.sort_unstable();
        while total > BUFFERED_BYTES_MAX
            && let Some((own, id)) = shares.pop()
            && let Some(largest) = self.connections.get_mut(&id)
        {
            self.context.refuse(
                largest,
                format_args!(
                    "the server buffers {total} bytes of unread replies and large requests, {own} of them its"
                ),
            );
            self.context.abort(largest);
            total -= own;
        }
    }

    /// Closes the connection with the most watches, or the longest paths, while there are too many. The others keep theirs.
    pub(super) fn enforce_watch_limit(&mut self) {
        let context = &mut self.context;
        let limit = context.settings.watches_max;
        while context.watches.len() > limit
            || context.watches.path_bytes() > limit.saturating_mul(WATCH_PATH_BYTES)
        {
            let open = self
                .connections
                .values_mut()
                .filter(|connection| connection.is_open());
            let share = match context.watches.len() > limit {
                true => WatchTable::len_of,
                false => WatchTable::path_bytes_of,
            };
            let Some(largest) = open.max_by_key(|connection| share(&context.watches, connection.id)) else {
                return;
            };
            let own = context.watches.len_of(largest.id);
            context.refuse(
                largest,
                format_args!("the server has too many watches (zookeeper.max-watches), {own} of them its"),
            );
        }
    }
}
