//! A trap in the switch. It springs when a watched node sends a certain request to Kafka, and from then on keeps every frame
//! from and to that node, beginning with the request. Pure.

use super::frame;

/// Frames that are kept at most. TCP repeats those that are lost.
const KEPT_MAX: usize = 10_000;

/// A trap, set or sprung.
#[derive(Debug)]
pub struct Trap {
    request: u16,
    watched: Vec<usize>,
    /// The port that sent the request.
    pub(super) caught: Option<usize>,
    /// Frames in their order, each with the port that it goes to.
    pub(super) kept: Vec<(usize, Vec<u8>)>,
}

impl Trap {
    /// A trap for the request of this number from any of the `watched` ports.
    #[must_use]
    pub fn new(request: u16, watched: Vec<usize>) -> Self {
        Self {
            request,
            watched,
            caught: None,
            kept: Vec::new(),
        }
    }

    /// Whether the trap takes this frame.
    pub(super) fn takes(&mut self, from: usize, to: usize, frame: &[u8]) -> bool {
        if self.watched.contains(&from) && frame::kafka_request(frame) == Some(self.request) {
            self.caught.get_or_insert(from);
        }
        let takes = self.caught.is_some_and(|port| port == from || port == to);
        if takes && self.kept.len() < KEPT_MAX {
            self.kept.push((to, frame.to_vec()));
        }
        takes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(port: u16, number: u8) -> Vec<u8> {
        let mut frame = vec![0; 54];
        (frame[12], frame[14], frame[23], frame[46]) = (0x08, 0x45, 6, 0x50);
        frame[36..38].copy_from_slice(&port.to_be_bytes());
        frame.extend([0, 0, 0, 10, 0, number, 0, 3, 0, 0, 0, 1, 0, 0]);
        frame
    }

    #[test]
    fn the_first_sender_of_the_request_is_cut_off_and_nobody_else() {
        let [commit, fetch] = [26, 1].map(|number| request(frame::KAFKA_PORT, number));
        let mut trap = Trap::new(26, vec![1, 2]);
        assert!(!trap.takes(1, 9, &fetch));
        assert!(!trap.takes(1, 9, &request(frame::RPC_PORT, 26)));
        assert!(!trap.takes(3, 9, &commit), "not watched");
        assert!((0..commit.len()).all(|length| !trap.takes(1, 9, &commit[..length])));
        assert!(trap.takes(2, 9, &commit));
        assert!(trap.takes(5, 2, &fetch));
        assert!(!trap.takes(1, 9, &commit), "the successor");
        assert_eq!(trap.kept, [(9, commit), (2, fetch)]);
    }
}
