//! The commands of the chat.

use std::ops::{Bound, ControlFlow};

use quorate_service::principals::Writable;
use quorate_service::{Context, Readable, Refusal, Tables};

use super::stored::{ACCOUNTS, Account, DEVICES, Device, LOGINS, MESSAGES, STATE, State, Stored, TAKEN_OVER};
use super::{
    AccountRow, MAX_ACCOUNTS, MAX_DEVICES, MAX_TEXT_BYTES, Message, Reply, SERVICE, TAKEOVER, check_name,
    unknown_account,
};

/// Maximum number of old messages dropped with each new one. It is above 1, so that the number of
/// messages falls after the retention was lowered.
pub(super) const DROPS_PER_MESSAGE: u64 = 4;
/// Maximum number of old messages that a tick drops.
pub(super) const DROPS_PER_TICK: u64 = 1_000;
/// The first cluster version in which a login can take a device over.
const TAKEOVER_SINCE: u32 = 3;

pub(super) fn login(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    (name, mut device): (String, String),
    create: bool,
) -> Result<Reply, Refusal> {
    let takes_over = context.cluster_version() >= TAKEOVER_SINCE && device.ends_with(TAKEOVER);
    if takes_over {
        device.pop();
    }
    check_name("account", &name)?;
    check_name("device", &device)?;
    let session = context.session();
    if session == 0 {
        return Err(Refusal::of("no_session").with_status(400));
    }
    if let Some((other, on)) =
        tables.get(&LOGINS, &session).filter(|login| *login != (name.clone(), device.clone()))
    {
        return Err(Refusal::of("logged_in").with("account", other).with("device", on));
    }
    let mut state = State::of(tables);
    let known = tables.get(&ACCOUNTS, &name);
    let created = known.is_none();
    if created && !create {
        return Err(unknown_account(&name));
    }
    if created && state.accounts >= MAX_ACCOUNTS {
        return Err(Refusal::of("too_many_accounts").with("max", MAX_ACCOUNTS));
    }
    let mut account =
        known.unwrap_or(Account { since: state.newest, created_ms: context.time(), devices: 0, online: 0 });
    let key = (name.clone(), device.clone());
    let known = tables.get(&DEVICES, &key);
    if known.is_none() && account.devices >= MAX_DEVICES {
        return Err(Refusal::of("too_many_devices").with("account", name).with("max", MAX_DEVICES));
    }
    let mut row = known.clone().unwrap_or(Device {
        since: account.since,
        session: 0,
        delivered: account.since,
        read: account.since,
    });
    if row.session != 0 && row.session != session {
        if !takes_over {
            return Err(Refusal::of("active_elsewhere").with("account", name).with("device", device));
        }
        tables.remove(&LOGINS, &row.session);
        tables.put(&TAKEN_OVER, &row.session, &key);
        // The account stays online. The event lets the other client check its login at once.
        emit_account(context, &name, true, true);
    }
    forget_takeover(tables, session);
    let dropped = (state.oldest - 1).saturating_sub(row.delivered);
    row.delivered += dropped;
    let came = row.session == 0;
    row.session = session;
    account.devices += u32::from(known.is_none());
    account.online += u32::from(came);
    state.accounts += u64::from(created);
    tables.put(&STATE, &(), &state);
    tables.put(&ACCOUNTS, &name, &account);
    tables.put(&DEVICES, &key, &row);
    tables.put(&LOGINS, &session, &key);
    if came && account.online == 1 {
        emit_account(context, &name, true, true);
    }
    Ok(Reply::LoggedIn { name, device, created, delivered: row.delivered, dropped, newest: state.newest })
}

/// Returns the account and the device that the current session is logged in as.
pub(super) fn logged_in(view: &impl Readable, context: &Context<'_>) -> Result<(String, String), Refusal> {
    let session = context.session();
    view.get(&LOGINS, &session).ok_or_else(|| match view.get(&TAKEN_OVER, &session) {
        // Not `not_logged_in`, after which clients log in again by themselves.
        Some((name, device)) => Refusal::of("taken_over").with("account", name).with("device", device),
        None => Refusal::of("not_logged_in"),
    })
}

/// Like [`logged_in`], but refuses a token that has lost the permission for the account since the login.
fn acting(tables: &Tables<'_>, context: &Context<'_>) -> Result<(String, String), Refusal> {
    let (name, device) = logged_in(tables, context)?;
    let writable = context.principal().and_then(|id| Writable::of(tables, context, id));
    if writable.is_some_and(|writable| !writable.has(SERVICE, &name)) {
        return Err(Refusal::of("account_forbidden").with("account", name).with_status(403));
    }
    Ok((name, device))
}

/// Removes the record that a session has lost its login by a takeover, if there is one.
pub(super) fn forget_takeover(tables: &mut Tables<'_>, session: u64) {
    if tables.get(&TAKEN_OVER, &session).is_some() {
        tables.remove(&TAKEN_OVER, &session);
    }
}

/// Returns the device of a login. If it is missing, the server stops.
fn device_of_login(tables: &Tables<'_>, key: &(String, String)) -> Option<Device> {
    let device = tables.get(&DEVICES, key);
    tables.check(device.is_some(), "every login has a device");
    device
}

/// Returns the account of a login. If it is missing, the server stops.
fn account_of_login(tables: &Tables<'_>, name: &String) -> Option<Account> {
    let account = tables.get(&ACCOUNTS, name);
    tables.check(account.is_some(), "every login has an account");
    account
}

/// Ends the login of a device.
pub(super) fn log_out(tables: &mut Tables<'_>, context: &mut Context<'_>, name: &String, device: &str) {
    let key = (name.clone(), device.to_owned());
    if let Some(row) = device_of_login(tables, &key) {
        tables.remove(&LOGINS, &row.session);
        tables.put(&DEVICES, &key, &Device { session: 0, ..row });
    }
    if let Some(mut account) = account_of_login(tables, name) {
        tables.count_down("an account's number of logins", &mut account.online, 1);
        tables.put(&ACCOUNTS, name, &account);
        if account.online == 0 {
            emit_account(context, name, false, true);
        }
    }
}

pub(super) fn say(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    to: Option<String>,
    text: String,
) -> Result<Reply, Refusal> {
    let (from, _) = acting(tables, context)?;
    if text.is_empty() || text.len() > MAX_TEXT_BYTES {
        return Err(Refusal::of("bad_text")
            .with("bytes", text.len())
            .with("max", MAX_TEXT_BYTES)
            .with_status(400));
    }
    if let Some(to) = &to
        && tables.get(&ACCOUNTS, to).is_none()
    {
        return Err(unknown_account(to));
    }
    let mut state = State::of(tables);
    state.newest += 1;
    let (number, time_ms) = (state.newest, context.time());
    let stored = Stored { from, to, text, time_ms };
    MESSAGES.append(tables, number - 1, stored.clone());
    let state = drop_old(tables, state, DROPS_PER_MESSAGE);
    tables.put(&STATE, &(), &state);
    let message = Message::new(number, stored);
    match &message.to {
        None => context.emit_packed("all", &message),
        Some(to) => {
            context.emit_packed(format!("@{to}"), &message);
            if *to != message.from {
                context.emit_packed(format!("@{}", message.from), &message);
            }
        }
    }
    Ok(Reply::Said { number, time_ms })
}

/// Drops the oldest messages while there are more than the retention allows, at most `most` of
/// them.
pub(super) fn drop_old(tables: &mut Tables<'_>, mut state: State, most: u64) -> State {
    for _ in 0..most.min(state.kept().saturating_sub(state.retention)) {
        MESSAGES.drop_below(tables, state.oldest);
        state.oldest += 1;
    }
    state
}

pub(super) fn mark(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    delivered: u64,
    read: u64,
) -> Result<Reply, Refusal> {
    let key = acting(tables, context)?;
    let newest = State::of(tables).newest;
    let Some(before) = device_of_login(tables, &key) else { return Ok(Reply::Done) };
    let is_in_order = before.read <= before.delivered && before.delivered <= newest;
    tables.check(is_in_order, "read <= delivered <= newest");
    // A message that was read was also delivered. Marks never decrease.
    let read = read.min(newest).max(before.read);
    let delivered = delivered.min(newest).max(before.delivered).max(read);
    let after = Device { delivered, read, ..before.clone() };
    if after != before {
        tables.put(&DEVICES, &key, &after);
    }
    Ok(Reply::Marked { delivered, read })
}

pub(super) fn forget(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    device: &str,
) -> Result<Reply, Refusal> {
    let (name, _) = acting(tables, context)?;
    let key = (name, device.to_owned());
    let Some(row) = tables.get(&DEVICES, &key) else {
        return Err(Refusal::of("unknown_device")
            .with("account", &key.0)
            .with("device", device)
            .with_status(404));
    };
    if row.session != 0 {
        return Err(Refusal::of("active").with("account", &key.0).with("device", device));
    }
    tables.remove(&DEVICES, &key);
    if let Some(mut account) = account_of_login(tables, &key.0) {
        tables.count_down("an account's number of devices", &mut account.devices, 1);
        tables.put(&ACCOUNTS, &key.0, &account);
    }
    Ok(Reply::Done)
}

pub(super) fn delete(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: &String,
    admin: bool,
) -> Result<Reply, Refusal> {
    if !admin && acting(tables, context)?.0 != *name {
        return Err(Refusal::of("not_yours").with("account", name).with_status(403));
    }
    if tables.get(&ACCOUNTS, name).is_none() {
        return Err(unknown_account(name));
    }
    let mut devices = Vec::new();
    let from = (name.clone(), String::new());
    tables.range(&DEVICES, (Bound::Included(&from), Bound::Unbounded), |key, device| {
        if key.0 != *name {
            return ControlFlow::Break(());
        }
        devices.push((key, device));
        ControlFlow::Continue(())
    });
    for (key, device) in devices {
        tables.remove(&DEVICES, &key);
        if device.session != 0 {
            tables.remove(&LOGINS, &device.session);
        }
    }
    tables.remove(&ACCOUNTS, name);
    let mut state = State::of(tables);
    tables.count_down("the number of accounts", &mut state.accounts, 1);
    tables.put(&STATE, &(), &state);
    emit_account(context, name, false, false);
    Ok(Reply::Done)
}

pub(super) fn emit_account(context: &mut Context<'_>, name: &str, online: bool, exists: bool) {
    context.emit_packed("accounts", &AccountRow { name: name.to_owned(), online, exists });
}

#[cfg(test)]
mod tests {
    use quorate_service::events::Emitted;
    use quorate_service::tables::{MemRows, Scratch};
    use quorate_service::{Moment, Service as _};

    use super::super::{Chat, Command};
    use super::*;

    /// Logs ada in, removes a row with `damage`, and applies `command`. Returns why the server
    /// stops.
    fn cause_of_stop(damage: impl FnOnce(&mut Tables<'_>), command: Command) -> String {
        let (mut rows, scratch, mut emitted) = (MemRows::default(), Scratch::default(), Emitted::default());
        let mut tables = Tables::new(&mut rows, &scratch, Chat::NAME);
        let mut context = Context::new(Chat::NAME, Moment::default(), 1, &mut emitted);
        login(&mut tables, &mut context, phone(), true).unwrap();
        damage(&mut tables);
        let _ = Chat.apply(&mut tables, &mut context, command);
        tables.damage().expect("the server stops").to_string()
    }

    fn phone() -> (String, String) {
        ("ada".to_owned(), "phone".to_owned())
    }

    #[test]
    fn a_takeover_needs_cluster_version_3_and_its_record_ends_with_the_session() {
        for (cluster_version, refusal) in [(2, Some("bad_name")), (3, None)] {
            let (mut rows, scratch, mut emitted) =
                (MemRows::default(), Scratch::default(), Emitted::default());
            let mut tables = Tables::new(&mut rows, &scratch, Chat::NAME);
            let at = Moment { cluster_version, ..Moment::default() };
            login(&mut tables, &mut Context::new(Chat::NAME, at, 1, &mut emitted), phone(), true).unwrap();
            let takeover = ("ada".to_owned(), "phone!".to_owned());
            let second =
                login(&mut tables, &mut Context::new(Chat::NAME, at, 2, &mut emitted), takeover, true);
            assert_eq!(second.err().map(|refusal| refusal.code).as_deref(), refusal);
            assert_eq!(tables.get(&TAKEN_OVER, &1).is_some(), refusal.is_none());
            Chat.session_ended(&mut tables, &mut Context::new(Chat::NAME, at, 1, &mut emitted));
            assert_eq!(tables.get(&TAKEN_OVER, &1), None);
        }
    }

    #[test]
    fn a_login_without_its_device_stops_the_server() {
        for command in [Command::Logout {}, Command::Mark { delivered: 0, read: 0 }] {
            let cause = cause_of_stop(|tables| tables.remove(&DEVICES, &phone()), command);
            assert!(cause.contains("every login has a device"), "{cause}");
        }
    }

    #[test]
    fn a_login_without_its_account_stops_the_server() {
        let cause = cause_of_stop(|tables| tables.remove(&ACCOUNTS, &phone().0), Command::Logout {});
        assert!(cause.contains("every login has an account"), "{cause}");
    }
}
