//! Checkers that judge each observation as it arrives, in constant memory.

/// A counter to which a single client adds 1, one add after the other.
#[derive(Debug, Default)]
pub struct Tally {
    value: i64,
    /// The number of adds with an unknown outcome that no reply has shown yet.
    pub unknown: i64,
}

impl Tally {
    /// Checks the reply to an add of 1, or to a read, for which `added` is 0.
    pub fn check(&mut self, added: i64, reply: i64) -> Result<(), String> {
        let least = std::mem::replace(&mut self.value, reply) + added;
        let most = least + self.unknown;
        if !(least..=most).contains(&reply) {
            return Err(format!("the counter is {reply}, but must be {least} to {most}"));
        }
        self.unknown = most - reply;
        Ok(())
    }
}

/// The resource behind a mutex. A holder writes `enter FENCE` to it once, and then `work FENCE`.
#[derive(Debug, Default)]
pub struct Guarded {
    fence: u64,
}

impl Guarded {
    /// Checks that fences grow, and that only the latest holder works.
    pub fn check(&mut self, line: &str) -> Result<(), String> {
        match line.split_once(' ').map(|(verb, fence)| (verb, fence.parse::<u64>())) {
            Some(("enter", Ok(fence))) if fence > self.fence => self.fence = fence,
            Some(("work", Ok(fence))) if fence == self.fence => {}
            _ => return Err(format!("`{line}` follows `enter {}`", self.fence)),
        }
        Ok(())
    }
}
