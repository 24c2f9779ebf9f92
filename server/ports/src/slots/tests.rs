//! Which connection makes room for a new one, and the limit on requests in progress.

use super::*;

const LIMITS: Limits = Limits { port: "test", slots: 2, spare: 1, silence: 3, stall: 3 };

#[tokio::test]
async fn a_parked_request_leaves_room_for_another() {
    let slots = Slots::new(LIMITS);
    let slot = open(&slots).await.unwrap();
    let _waiting: Vec<_> = (0..=slots.max_additional).map(|_| InFlight::begin(&slot).unwrap()).collect();
    let is_full = || InFlight::begin(&slot).unwrap().is_excess;
    let parked = slots.park();
    assert!(!is_full());
    drop(parked);
    assert!(is_full());
}

/// Opens a connection that lasts until it is closed from outside.
async fn open(slots: &Arc<Slots>) -> Option<Arc<ConnectionSlot>> {
    let free = slots.acquire().await?;
    let mut taken = None;
    slots.open(free, |slot| {
        let slot = Arc::new(slot);
        taken = Some(Arc::downgrade(&slot));
        tokio::spawn(async move {
            let _seat = slot;
            std::future::pending::<()>().await;
        })
        .abort_handle()
    });
    taken.and_then(|slot| slot.upgrade())
}

fn is_open(slots: &Slots, slot: &ConnectionSlot) -> bool {
    !slots.pools.lock()[slot.kind as usize].open()[&slot.number].has_ended()
}

fn has(slots: &Slots, number: u64) -> bool {
    slots.pools.lock().iter().any(|pool| pool.open().contains_key(&number))
}

/// Opens a connection, and waits until the one that it replaced is gone. Returns its number,
/// and whether its slot is a spare one.
async fn number(slots: &Arc<Slots>) -> Option<(u64, bool)> {
    let opened = open(slots).await.map(|slot| (slot.number, slot.kind == Kind::Spare));
    while slots.pools.lock().iter().any(|pool| pool.live() < pool.open().len()) {
        tokio::task::yield_now().await;
    }
    opened
}

#[tokio::test]
async fn the_least_useful_connection_makes_room() {
    let slots = Slots::new(LIMITS);
    let first = {
        // Dropped at the end of this block, so that the connection can be replaced.
        let slot = open(&slots).await.expect("a slot");
        drop(InFlight::begin(&slot));
        slot.number
    };
    let second = number(&slots).await.expect("a slot");
    assert_eq!(second, (1, false));
    slots.ticks.fetch_add(2, Ordering::Relaxed);
    // The second connection never sent a request, so it is replaced before the first one.
    assert_eq!(number(&slots).await, Some((2, false)));
    assert!(!has(&slots, 1) && has(&slots, first));
    // The third connection is new, and its first request may be on its way.
    assert_eq!(number(&slots).await, Some((3, false)));
    assert!(!has(&slots, first) && has(&slots, 2));
    // Both are new, so the older one is replaced.
    assert_eq!(number(&slots).await, Some((4, false)));
    assert!(!has(&slots, 2) && has(&slots, 3));
}

#[tokio::test]
async fn a_large_port_replaces_its_oldest_idle_connections_but_none_that_was_used_since_the_search() {
    let slots = Slots::new(Limits { slots: 320, ..LIMITS });
    let mut first = Vec::new();
    for _ in 0..320 {
        let slot = open(&slots).await.expect("a slot");
        drop(InFlight::begin(&slot));
        first.push(Arc::downgrade(&slot));
    }
    slots.ticks.fetch_add(1, Ordering::Relaxed);
    number(&slots).await.expect("a slot");
    let begin = |number: usize| InFlight::begin(&first[number].upgrade().expect("it is open"));
    drop(begin(1));
    let _busy = begin(2);
    for _ in 0..8 {
        assert!(matches!(number(&slots).await, Some((_, false))));
    }
    let replaced = Vec::from_iter((0..320).filter(|number| !has(&slots, *number)));
    assert_eq!(replaced, [0, 3, 4, 5, 6, 7, 8, 9, 10]);
    assert_eq!(slots.counts(), (320, 0));
}

#[tokio::test]
async fn busy_connections_stay_and_the_next_one_gets_a_spare_place_or_none() {
    let slots = Slots::new(LIMITS);
    let mut busy = Vec::new();
    for _ in 0..LIMITS.slots {
        let slot = open(&slots).await.expect("a slot");
        busy.push(InFlight::begin(&slot).expect("it is open"));
    }
    let spare = open(&slots).await.expect("a spare slot");
    assert_eq!(spare.kind, Kind::Spare);
    busy.push(InFlight::begin(&spare).expect("it is open"));
    assert!(open(&slots).await.is_none() && slots.counts() == (3, 1));
    assert!(busy.iter().all(|busy| is_open(&slots, &busy.slot)));
    // The next connection replaces the idle one on the spare slot, and gets a spare slot too.
    busy.pop();
    let number = spare.number;
    drop(spare);
    let next = open(&slots).await.expect("a spare slot");
    assert!(next.kind == Kind::Spare && next.number != number);
    // Now a normal slot is idle, so the next connection gets a normal one.
    busy.pop();
    assert_eq!(open(&slots).await.expect("a slot").kind, Kind::Normal);
}

#[tokio::test]
async fn a_port_has_a_limited_number_of_additional_requests() {
    let slots = Slots::new(LIMITS);
    let (first, second) = (open(&slots).await.expect("a slot"), open(&slots).await.expect("a slot"));
    let mut requests: Vec<_> = (0..=slots.max_additional).filter_map(|_| InFlight::begin(&first)).collect();
    assert!(requests.iter().all(|request| !request.is_excess));
    assert!(InFlight::begin(&first).expect("it is open").is_excess);
    requests.push(InFlight::begin(&second).expect("it is open"));
    assert!(!requests.pop().expect("a request").is_excess, "each connection may have one");
    drop(requests);
    assert_eq!(slots.additional.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_connection_that_is_asked_to_end_begins_no_request() {
    let slots = Slots::new(Limits { slots: 1, spare: 0, ..LIMITS });
    let (refused, was_refused) = tokio::sync::oneshot::channel();
    let free = slots.acquire().await.expect("a slot");
    slots.open_gently(free, |slot| {
        tokio::spawn(async move {
            slot.asked_to_end().await;
            let slot = Arc::new(slot);
            let _ = refused.send(InFlight::begin(&slot).is_none());
        });
    });
    let second = slots.acquire().await;
    assert!(second.is_some());
    assert!(was_refused.await.expect("it ended"), "a request began on a closed connection");
}

#[tokio::test]
async fn a_silent_connection_is_closed() {
    let slots = Slots::new(LIMITS);
    let slot = open(&slots).await.expect("a slot");
    for _ in 0..=LIMITS.silence {
        assert!(is_open(&slots, &slot));
        slots.end_silent();
    }
    assert!(!is_open(&slots, &slot));
}
