//! Checks the room on the members' disks before a step that cannot be undone.

use quorate_api::problem::code;
use quorate_cluster::message::Room;
use quorate_ports::ErrorResponse;

const MIB: u64 = 1 << 20;

/// Checks that each of the named members has its reserve. `step` completes "there is no room to".
pub(crate) fn check(step: &str, members: &[(String, Room)]) -> Result<(), ErrorResponse> {
    let lacks = members.iter().filter(|(_, room)| room.free < room.reserve).map(|(name, room)| {
        format!("{name} has {} MiB free and needs {} MiB", room.free / MIB, room.reserve.div_ceil(MIB))
    });
    let lacks = Vec::from_iter(lacks).join("; ");
    if lacks.is_empty() {
        return Ok(());
    }
    let text =
        format!("there is no room to {step}, so nothing was changed: {lacks}. Free disk space, and retry");
    Err(ErrorResponse::new(409, code::REFUSED, text))
}
