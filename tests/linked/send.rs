//! The futures of these released functions are `Send`, which `released/api.tsv` cannot say. This file
//! only has to compile.

#![expect(dead_code, reason = "the compiler does the checking")]

use quorate::detectors::DetectorError;
use quorate::detectors::gfd::GfdArgs;
use quorate::detectors::lfd::LfdArgs;
use quorate::manager::RmArgs;

fn runs(gfd: GfdArgs, lfd: LfdArgs, rm: RmArgs) -> Result<(), DetectorError> {
    fn sendable<T: Send>(future: T) -> T {
        future
    }
    quorate::detectors::run(sendable(quorate::detectors::gfd::run(gfd)))?;
    quorate::detectors::run(sendable(quorate::detectors::lfd::run(lfd)))?;
    quorate::detectors::run(quorate::manager::run(rm))
}
