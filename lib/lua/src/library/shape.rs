//! Tells arrays from other tables, for the encoders.

use mlua::{Result, Table, Value};

use crate::budget::Budget;

pub(super) struct Shape {
    pub(super) entries: usize,
    /// The largest key, if all keys are positive integers. It is 0 for an empty table.
    pub(super) last_index: Option<usize>,
}

impl Shape {
    pub(super) fn of(table: &Table, budget: &Budget) -> Result<Shape> {
        // Even a table without entries can have millions of empty slots to skip.
        budget.check()?;
        let mut shape = Shape { entries: 0, last_index: Some(0) };
        table.for_each(|key: Value, _: bool| {
            let index = key.as_usize().filter(|index| *index > 0);
            shape.entries += 1;
            shape.last_index = shape.last_index.zip(index).map(|(last, index)| last.max(index));
            budget.step(1)
        })?;
        Ok(shape)
    }
}
