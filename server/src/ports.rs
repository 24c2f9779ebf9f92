//! The paths under which release 0.2.0 had the contents of `quorate_ports`.

pub use quorate_ports::{
    ClusterHeader, ErrorResponse, Port, bind_hint, hang_up, hang_up_stream, origin, stalls, stream, threads,
    tls, unify,
};

/// Now `quorate_ports::slots`.
pub mod places {
    pub use quorate_ports::slots::{
        Acceptor, Activity, ConnectionSlot as Seat, FreeSlot as Place, InFlight as UnderWay, Limits,
        Slots as Places, TICK,
    };
}

/// Now `quorate_ports::{client, identity, probe}`.
pub mod who {
    pub use quorate_ports::client::{Client, Keys, chain};
    pub use quorate_ports::identity::{Kind, ServerIdentity as ServerSays, alive, check_signed, signed};
    pub use quorate_ports::probe::{Responder as Who, mistaken, why};
}
