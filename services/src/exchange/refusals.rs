//! The texts of the refusals of the service `exchange`.

use crate::names;

pub(super) fn text(key: &str) -> Option<&'static str> {
    Some(match key {
        "already_traded" => {
            "the catalog cannot be replaced after the first order; use `add_stock` and `reprice`"
        }
        "bad_catalog.size" => "a load has 1 to {max} stocks, not {stocks}; use `add_stock` for more",
        "bad_catalog.twice" => "{stock} is in the catalog twice",
        "bad_price" => "the price is 0; the minimum is 1 cent",
        "bad_quantity" => "the quantity is 0; the minimum is 1",
        "not_enough" => "only {offered} of {stock} are on offer, not {quantity}",
        "overflow" => "the quantity of {stock} would become too large; nothing was changed",
        "stock_exists" => "{stock} is already in the catalog; `reprice` changes its price",
        "too_many_stocks" => "the catalog has more than {max} stocks, which are too many to replace at once",
        "unknown_stock" => "{stock} is not in the catalog; `catalog` lists the stocks",
        _ => return names::refusal_text(key),
    })
}
