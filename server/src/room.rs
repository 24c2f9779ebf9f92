//! Checks the room on the members' disks before a step that cannot be undone.

use quorate_api::problem::code;
use quorate_cluster::message::Room;
use quorate_ports::ErrorResponse;

const MIB: u64 = 1 << 20;

/// Checks that each of the named members can write `bytes` and keep its reserve. `step` completes
/// "there is no room to".
pub(crate) fn check(step: &str, members: &[(String, Room)], bytes: u64) -> Result<(), ErrorResponse> {
    let lacks = members.iter().filter_map(|(name, room)| {
        let sharing =
            members.iter().filter(|(_, other)| other.volume.is_some() && other.volume == room.volume);
        let needed = room.reserve.saturating_add(bytes * sharing.count().max(1) as u64);
        (room.free < needed).then(|| {
            format!("{name} has {} MiB free and needs {} MiB", room.free / MIB, needed.div_ceil(MIB))
        })
    });
    let lacks = Vec::from_iter(lacks).join("; ");
    if lacks.is_empty() {
        return Ok(());
    }
    let text =
        format!("there is no room to {step}, so nothing was changed: {lacks}. Free disk space, and retry");
    Err(ErrorResponse::new(409, code::REFUSED, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_on_one_volume_need_their_room_together() {
        let fits = |volumes: [Option<&str>; 2], bytes| {
            let room =
                |volume: Option<&str>| Room { free: 100, reserve: 40, volume: volume.map(str::to_owned) };
            check("test", &volumes.map(|volume| (String::new(), room(volume))), bytes).is_ok()
        };
        for (volumes, most) in [([None, None], 60), ([Some("a"), Some("b")], 60), ([Some("a"); 2], 30)] {
            assert!(fits(volumes, most) && !fits(volumes, most + 1), "{volumes:?}");
        }
    }
}
