//! Damages one file of a stopped server, in a way that its next start must detect or survive.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::contents::BLOCK;
use super::device::Device;
use super::tree::Inode;
use crate::log;

/// Damages a file in the server's directory `dir`, and describes what happened. `None` if there is
/// no such file.
pub(super) fn strike(device: &mut Device, dir: &Path) -> Option<String> {
    // Otherwise a later power cut could bring back an older log mark.
    device.tree.sync_everything();
    let (path, inode) = choose(device, dir)?;
    // Damage to both the log and its mark, in any order, could go undetected.
    device.mark_may_be_old |= path.ends_with(log::MARK_FILE) || path.starts_with(dir.join(log::DIR));

    let bytes = inode.file().ok()?.read_all();
    // Anywhere in the data, at its end, or in the rest of its last block.
    let used = used_length(&bytes);
    let near = [0..used, used.saturating_sub(64)..used, used..(used + 1).next_multiple_of(BLOCK)];
    let near = near.choose(&mut device.rng)?.clone();
    let at = device.rng.random_range(near).min(bytes.len() - 1);

    let what = match device.rng.random_range(0..7) {
        0 | 1 => {
            inode.file().ok()?.write(&[bytes[at] ^ (1 << device.rng.random_range(0..8))], at as u64);
            format!("a bit of byte {at} is flipped")
        }
        2 => {
            let start = at / BLOCK * BLOCK;
            inode.file().ok()?.write(&[0; BLOCK][..BLOCK.min(bytes.len() - start)], start as u64);
            format!("the block at byte {start} is zeroed")
        }
        3..6 => {
            inode.file().ok()?.set_len(at as u64);
            format!("it is cut at byte {at}")
        }
        _ => {
            let name = device.tree.name(&path).ok()?;
            device.tree.change(vec![(name, None)]);
            "it is deleted".to_owned()
        }
    };
    device.tree.sync_everything();
    Some(format!("{}: {what}", path.display()))
}

/// Chooses a file with data. The end of the log is the hardest case, so it gets every second strike.
fn choose(device: &mut Device, dir: &Path) -> Option<(PathBuf, Arc<Inode>)> {
    let mut files = device.tree.files();
    files.retain(|(path, inode)| {
        path.strip_prefix(dir).is_ok_and(|path| is_target(device, path))
            && inode.file().is_ok_and(|contents| used_length(&contents.read_all()) > 0)
    });
    let of_log = files.iter().filter(|(path, _)| path.starts_with(dir.join(log::DIR)));
    match of_log.max_by_key(|(path, _)| path) {
        Some(newest) if device.rng.random_bool(0.5) => Some(newest.clone()),
        _ => files.choose(&mut device.rng).cloned(),
    }
}

/// The length of a file without the zeros at its end.
fn used_length(bytes: &[u8]) -> usize {
    let blocks = bytes.chunks(BLOCK).rposition(|block| *block != [0; BLOCK]).map_or(0, |last| last + 1);
    bytes[..bytes.len().min(blocks * BLOCK)].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Whether the book promises anything after damage to the file `path` of a server's directory.
///
/// A server cannot rejoin by itself without its identity, its fence or its keys. And it cannot
/// distinguish a lost end of the log from a torn write while the mark is old (design/storage.md).
fn is_target(device: &Device, path: &Path) -> bool {
    match path.iter().next().and_then(|part| part.to_str()) {
        Some(log::DIR | log::MARK_FILE) => !device.mark_may_be_old,
        Some(part) => part == "snapshots" || part.starts_with("state-"),
        None => false,
    }
}
