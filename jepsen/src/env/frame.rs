//! What the switch reads of a frame: its destination, by TCP's ports the plane that it belongs to, and which request to
//! Kafka it begins.

use crate::plan::Plane;

/// Port of the coordinators' RPC.
pub const RPC_PORT: u16 = 7100;
/// Port of REST.
pub const REST_PORT: u16 = 8081;
/// Port of ZooKeeper's protocol.
pub const ZOOKEEPER_PORT: u16 = 2181;
/// Port of the rows between workers.
pub const DATA_PORT: u16 = 7200;
/// Port of the object server.
pub const OBJECT_PORT: u16 = 9000;
/// Port of Kafka's brokers.
pub const KAFKA_PORT: u16 = 9092;

/// Bytes of Ethernet's header.
const ETHERNET: usize = 14;
/// TCP's number in IP, and two of its flags.
const TCP: u8 = 6;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// The Ethernet destination; `None` of a torn frame.
#[must_use]
pub fn destination(frame: &[u8]) -> Option<[u8; 6]> {
    frame.get(..6)?.try_into().ok()
}

/// The plane of a frame; `Any` if it belongs to none in particular.
#[must_use]
pub fn plane(frame: &[u8]) -> Plane {
    let Some((from, to)) = tcp_ports(frame) else {
        return Plane::Any;
    };
    let is = |port| from == port || to == port;
    if is(RPC_PORT) {
        Plane::Control
    } else if to == DATA_PORT {
        Plane::DataPort
    } else if from == DATA_PORT {
        Plane::Data
    } else if is(OBJECT_PORT) {
        Plane::Storage
    } else {
        Plane::Any
    }
}

/// The number of the request to a broker that a frame begins with.
#[must_use]
pub fn kafka_request(frame: &[u8]) -> Option<u16> {
    let (_, to) = tcp_ports(frame)?;
    let segment = tcp_segment(frame)?;
    let payload = segment.get(usize::from(segment.get(12)? >> 4) * 4..)?;
    // Length (4 bytes), number (2), version (2), correlation (4), length of the client's name (2). The high bytes are 0.
    match payload {
        [0, _, _, _, 0, number, 0, _, _, _, _, _, 0, _, ..] if to == KAFKA_PORT => Some(u16::from(*number)),
        _ => None,
    }
}

/// The reset with which a closed port answers a frame (RFC 9293, 3.10.7.1). `None` for a reset, and for what is not TCP.
#[must_use]
pub fn reset(frame: &[u8]) -> Option<Vec<u8>> {
    let tcp = tcp_segment(frame)?.get(..20)?;
    let flags = tcp[13];
    if flags & RST != 0 {
        return None;
    }
    let addresses = [frame.get(30..34)?, frame.get(26..30)?].concat();
    let mut ip = [&[0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, TCP, 0, 0][..], &addresses].concat();
    let sum = checksum(&ip);
    ip[10..12].copy_from_slice(&sum);
    let mut segment = [&tcp[2..4], &tcp[..2], &[0; 16]].concat();
    segment[12] = 0x50;
    if flags & ACK == 0 {
        // Only the first segment of a connection acknowledges nothing.
        let next = u32::from_be_bytes(tcp[4..8].try_into().ok()?).wrapping_add(1);
        segment[8..12].copy_from_slice(&next.to_be_bytes());
        segment[13] = RST | ACK;
    } else {
        segment[4..8].copy_from_slice(&tcp[8..12]);
        segment[13] = RST;
    }
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, 20], &segment].concat());
    segment[16..18].copy_from_slice(&sum);
    Some([&frame[6..12], &frame[..6], &frame[12..ETHERNET], &ip, &segment].concat())
}

/// The Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.chunks(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}

fn tcp_segment(frame: &[u8]) -> Option<&[u8]> {
    if frame.get(12..14)? != [0x08, 0x00] {
        return None;
    }
    let header = usize::from(frame.get(ETHERNET)? & 0x0f) * 4;
    if *frame.get(ETHERNET + 9)? != TCP {
        return None;
    }
    frame.get(ETHERNET + header..)
}

fn tcp_ports(frame: &[u8]) -> Option<(u16, u16)> {
    let tcp = tcp_segment(frame)?;
    let port = |at: usize| Some(u16::from_be_bytes([*tcp.get(at)?, *tcp.get(at + 1)?]));
    Some((port(0)?, port(2)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp(from: u16, to: u16) -> Vec<u8> {
        let mut frame = vec![2, 0, 10, 77, 0, 1, 2, 0, 10, 77, 0, 2, 0x08, 0x00];
        let mut ip = vec![0u8; 20];
        ip[0] = 0x45;
        ip[9] = 6;
        frame.extend(ip);
        frame.extend(from.to_be_bytes());
        frame.extend(to.to_be_bytes());
        frame
    }

    #[test]
    fn planes_are_told_by_port_in_both_directions() {
        assert_eq!(plane(&tcp(40000, RPC_PORT)), Plane::Control);
        assert_eq!(plane(&tcp(RPC_PORT, 40000)), Plane::Control);
        assert_eq!(plane(&tcp(40000, DATA_PORT)), Plane::DataPort);
        assert_eq!(plane(&tcp(DATA_PORT, 40000)), Plane::Data);
        assert_eq!(plane(&tcp(OBJECT_PORT, 40000)), Plane::Storage);
        assert_eq!(plane(&tcp(40000, REST_PORT)), Plane::Any);
    }

    #[test]
    fn a_closed_port_answers_with_a_reset_that_its_sender_accepts() {
        let sent = |flags| {
            [
                &tcp(40000, DATA_PORT)[..],
                &[0, 0, 0, 7, 0, 0, 0, 9, 0x50, flags, 0, 0, 0, 0, 0, 0],
            ]
            .concat()
        };
        let refusal = reset(&sent(0x02)).unwrap_or_default();
        assert_eq!(destination(&refusal), Some([2, 0, 10, 77, 0, 2]));
        assert_eq!(tcp_ports(&refusal), Some((DATA_PORT, 40000)));
        assert_eq!(refusal[38..48], [0, 0, 0, 0, 0, 0, 0, 8, 0x50, RST | ACK]);
        assert_eq!(checksum(&refusal[ETHERNET..34]), [0, 0]);
        let abort = reset(&sent(ACK)).unwrap_or_default();
        assert_eq!(abort[38..48], [0, 0, 0, 9, 0, 0, 0, 0, 0x50, RST]);
        assert_eq!(reset(&abort), None);
    }

    #[test]
    fn torn_frames_are_told() {
        let frame = tcp(1, 2);
        for length in 0..frame.len() {
            let _ = plane(&frame[..length]);
            assert_eq!(reset(&frame[..length]), None);
        }
        assert_eq!(destination(&frame[..5]), None);
        assert_eq!(destination(&frame), Some([2, 0, 10, 77, 0, 1]));
    }
}
