//! The commands of the exchange.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

use quorate_service::{Context, Readable, Refusal, Tables};

use super::stored::{BY_CLIENT, BY_STOCK, COUNT, Entry, ORDERS, STOCKS, Stock};
use super::types::Removed;
use super::{
    MAX_LOAD, NewStock, OPENING, OPENING_PRICE, OPENING_QUANTITY, Order, Reply, Side, StockRow, check_price,
    names, overflow, unknown_stock,
};

pub(super) fn order(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: String,
    (side, quantity): (Side, u64),
    client: String,
) -> Result<Order, Refusal> {
    names::check(&name)?;
    let client = match (client.is_empty(), context.session()) {
        (false, _) => client,
        (true, 0) => "nobody".to_owned(),
        (true, session) => format!("session {session}"),
    };
    names::check(&client)?;
    if quantity == 0 {
        return Err(Refusal::of("bad_quantity").with_status(400));
    }
    let before = stock(tables, &name).ok_or_else(|| unknown_stock(&name))?;
    let left = match side {
        Side::Buy => before.quantity.checked_sub(quantity).ok_or_else(|| {
            Refusal::of("not_enough")
                .with("offered", before.quantity)
                .with("stock", &name)
                .with("quantity", quantity)
                .with_current(before.quantity)
        })?,
        Side::Sell => before.quantity.checked_add(quantity).ok_or_else(|| overflow(&name))?,
    };
    let volume = before.volume.checked_add(quantity).ok_or_else(|| overflow(&name))?;
    open(tables);
    let number = tables.get(&COUNT, &()).unwrap_or(0);
    tables.put(&COUNT, &(), &(number + 1));
    let entry = Entry {
        stock: name.clone(),
        side,
        quantity,
        price: before.price,
        client: client.clone(),
        time_ms: context.time(),
    };
    ORDERS.append(tables, number, entry.clone());
    BY_STOCK.note(tables, &name, number);
    BY_CLIENT.note(tables, &client, number);
    put(tables, context, name, Stock { quantity: left, volume, ..before });
    Ok(Order::new(number, entry))
}

pub(super) fn load(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    stocks: Vec<NewStock>,
) -> Result<Reply, Refusal> {
    if stocks.is_empty() || stocks.len() > MAX_LOAD {
        return Err(Refusal::of("bad_catalog.size")
            .with("max", MAX_LOAD)
            .with("stocks", stocks.len())
            .with_status(400));
    }
    let mut seen = BTreeSet::new();
    for stock in &stocks {
        names::check(&stock.name)?;
        check_price(stock.price)?;
        if !seen.insert(&stock.name) {
            return Err(Refusal::of("bad_catalog.twice").with("stock", &stock.name).with_status(400));
        }
    }
    if tables.get(&COUNT, &()).unwrap_or(0) > 0 {
        return Err(Refusal::of("already_traded"));
    }
    let mut before = Vec::new();
    tables.range(&STOCKS, (Bound::Unbounded, Bound::Unbounded), |name, _| {
        before.push(name);
        if before.len() <= MAX_LOAD { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if before.len() > MAX_LOAD {
        return Err(Refusal::of("too_many_stocks").with("max", MAX_LOAD));
    }
    open(tables);
    for name in before.into_iter().chain(OPENING.map(str::to_owned)) {
        if !seen.contains(&name) && tables.get(&STOCKS, &name).is_some() {
            tables.remove(&STOCKS, &name);
            context.emit_packed(&name, &Removed { name: &name, removed: true });
        }
    }
    let count = stocks.len() as u64;
    for NewStock { name, price, quantity } in stocks {
        put(tables, context, name, Stock { price, quantity, volume: 0 });
    }
    Ok(Reply::Loaded { stocks: count })
}

/// Stores the opening catalog, unless the exchange has stored something already.
pub(super) fn open(tables: &mut Tables<'_>) {
    if tables.get(&COUNT, &()).is_none() {
        tables.put(&COUNT, &(), &0);
        for name in OPENING {
            tables.put(&STOCKS, &name.to_owned(), &opening());
        }
    }
}

pub(super) fn opening() -> Stock {
    Stock { price: OPENING_PRICE, quantity: OPENING_QUANTITY, volume: 0 }
}

pub(super) fn stock(view: &impl Readable, name: &String) -> Option<Stock> {
    match view.get(&COUNT, &()) {
        Some(_) => view.get(&STOCKS, name),
        None => OPENING.contains(&name.as_str()).then(opening),
    }
}

/// Stores a stock and emits the event of its change.
pub(super) fn put(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: String,
    stock: Stock,
) -> StockRow {
    tables.put(&STOCKS, &name, &stock);
    let row = StockRow::new(name, stock);
    context.emit_packed(&row.name, &row);
    row
}
