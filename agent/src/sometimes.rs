//! The rare paths of this crate that the simulator should reach: see [`quorate_machine::sometimes`].

quorate_machine::marks! {
    ADOPTION: "a local fault detector adopts a running server",
    SILENT_LFD: "the global fault detector hears a server whose detector is silent",
    REPLACEMENT: "the manager replaces a voter",
    REMOVAL: "the manager removes a member",
    FINISH: "the manager finishes a change that was left half done",
}
