//! Keeps programs building whose `[patch.crates-io]` names this folder. They can delete that line.
