//! Reads a catalog from CSV, as spreadsheets save it.
//!
//! A header names the columns, in any order and among others. Without one, the columns are name,
//! price and quantity. A row that could be misread is an error.

use quorate_text::trim;

use super::cents;
use super::numbers::Notation;
use crate::cli::text::rows::{Cell, QuoteError, Rows};
use quorate_services::exchange::NewStock;

/// If two separators fit equally well, the later one is used: numbers may contain commas.
const SEPARATORS: [u8; 3] = *b",;\t";
/// The titles of the three columns. If a header has several for one column, the first one counts.
const TITLES: [&[&str]; 3] = [
    &["name", "stock", "stock name", "symbol", "ticker"],
    &["price"],
    &["quantity", "qty", "on offer", "shares"],
];
/// The words that may follow `price` in a title.
const UNITS: [&str; 7] = ["in", "cents", "usd", "eur", "gbp", "chf", "jpy"];
const CURRENCIES: [char; 4] = ['$', '€', '£', '¥'];

/// A row that is not empty.
struct Row {
    line: u64,
    /// Without the empty cells at the end.
    cells: Vec<String>,
    /// The number of cells, including those.
    written: usize,
    error: Option<QuoteError>,
}

impl Row {
    fn cell(&self, column: usize) -> &str {
        self.cells.get(column).map_or("", String::as_str)
    }

    fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }

    fn wrong(&self, cause: impl std::fmt::Display) -> String {
        format!("line {}: {cause}", self.line)
    }
}

/// Reads the stocks from a text whose lines end with `\n`. The prices are in cents if `in_cents`.
pub(super) fn stocks(text: &str, in_cents: bool) -> Result<Vec<NewStock>, String> {
    let rows = table(text)?;
    let ([name, price, quantity], rows) = columns(&rows, in_cents)?;
    let currencies: &[char] = if in_cents { &[] } else { &CURRENCIES };
    let numbers: Vec<[&str; 2]> =
        rows.iter().map(|row| [trim(row.cell(price).trim_matches(currencies)), row.cell(quantity)]).collect();
    let notation = Notation::of(numbers.iter().flatten().copied());
    let mut stocks = Vec::new();
    for (row, [price, quantity]) in rows.iter().zip(numbers) {
        if let Some(at) = [row.cell(name), price, quantity].iter().position(|cell| cell.is_empty()) {
            return Err(row.wrong(format!("the {} is missing; fill it in, or delete the row", TITLES[at][0])));
        }
        let number = |what: &str, text: &str, parse: fn(&str) -> Option<u64>, expected: &str| {
            let wrong = |cause: String| row.wrong(format!("the {what} {text:?} {cause}"));
            parse(&notation.read(text).map_err(wrong)?).ok_or_else(|| wrong(format!("is not {expected}")))
        };
        let price = if in_cents {
            let parse = |text: &str| text.parse().ok().filter(|cents| *cents > 0);
            number("price", price, parse, "a whole number from 1, as --cents requires")?
        } else {
            let parse = |text: &str| cents::parse(text).ok().filter(|cents| *cents > 0);
            number("price", price, parse, "a price from 0.01 with up to two decimals, such as 12.50")?
        };
        let quantity = number("quantity", quantity, |text| text.parse().ok(), "a whole number below 2^64")?;
        stocks.push(NewStock { name: row.cell(name).to_owned(), price, quantity });
    }
    match (stocks.split_last(), rows.last()) {
        (Some((last, others)), Some(row)) if is_total(last, others) => {
            Err(row.wrong("this is the total of the other rows, not a stock; delete the row"))
        }
        (None, _) => Err("it has no stocks; write a row for each, such as TurtleCo,12.50,40".to_owned()),
        _ => Ok(stocks),
    }
}

fn is_total(last: &NewStock, others: &[NewStock]) -> bool {
    let sum: u128 = others.iter().map(|stock| u128::from(stock.quantity)).sum();
    let is_named = ["total", "totals", "grand total", "sum"].contains(&words(&last.name).join(" ").as_str());
    is_named && !others.is_empty() && sum == u128::from(last.quantity)
}

/// Splits the text at the separator that a line `sep=;` names, or else at the one that fits best.
fn table(text: &str) -> Result<Vec<Row>, String> {
    let (first, rest) = text.split_at(text.find('\n').unwrap_or(text.len()));
    let (text, separators) = match first.trim_start_matches('"').to_ascii_lowercase().strip_prefix("sep=") {
        Some(named) => match named.bytes().next().filter(u8::is_ascii) {
            Some(separator) => (rest, vec![separator]),
            None => return Err("line 1: `sep=` needs an ASCII character, as in `sep=;`".to_owned()),
        },
        None => (text, SEPARATORS.to_vec()),
    };
    let tables: Result<Vec<_>, _> = separators.into_iter().map(|separator| rows(text, separator)).collect();
    let fit = |rows: &Vec<Row>| [3, 2].map(|cells| rows.iter().filter(|row| row.filled() >= cells).count());
    let rows = tables.map_err(|error| error.to_string())?.into_iter().max_by_key(fit).unwrap_or_default();
    rows.iter().find_map(|row| Some(row.wrong(row.error?))).map_or(Ok(rows), Err)
}

fn rows(text: &str, separator: u8) -> csv::Result<Vec<Row>> {
    let mut reader = Rows::new(text.as_bytes(), separator);
    let mut rows = Vec::new();
    while let Some(row) = reader.next()? {
        let mut cells = Vec::from_iter(row.cells.iter().map(|cell| content(cell).to_owned()));
        while cells.pop_if(|cell| cell.is_empty()).is_some() {}
        if !cells.is_empty() {
            rows.push(Row { line: row.line, cells, written: row.cells.len(), error: row.error });
        }
    }
    Ok(rows)
}

/// Trims a cell. The parser keeps the quotes of a cell that begins with a space, as in `A, "12.50"`.
fn content(cell: &Cell) -> &str {
    let text = trim(&cell.text);
    match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
        Some(inner) if !cell.is_quoted && !inner.contains('"') => trim(inner),
        _ => text,
    }
}

/// Returns the columns of name, price and quantity, and the rows of the stocks.
fn columns(rows: &[Row], in_cents: bool) -> Result<([usize; 3], &[Row]), String> {
    let has_digit = |cell: &String| cell.contains(|c: char| c.is_ascii_digit());
    let is_comment = |row: &Row| row.cell(0).starts_with('#') && titled(row, 1).is_empty();
    // A title may be above the header.
    let first = rows.iter().position(|row| row.filled() >= 3 && !is_comment(row)).unwrap_or(0);
    let header = rows.get(first).filter(|row| !titled(row, 1).is_empty() || !row.cells.iter().any(has_digit));
    let Some(header) = header else {
        let left = rows.iter().filter_map(|row| row.cells.iter().position(|cell| !cell.is_empty())).min();
        let left = left.unwrap_or(0);
        return match rows.iter().find(|row| row.cells.len() > left + 3) {
            Some(row) => Err(too_wide(row)),
            None => Ok(([left, left + 1, left + 2], rows)),
        };
    };
    let column = |kind: usize| match titled(header, kind)[..] {
        [column] => Ok(column),
        ref found => Err(header.wrong(format!(
            "the header has {} columns `{}`; it needs one each of name, price and quantity",
            found.len(),
            TITLES[kind][0]
        ))),
    };
    let columns = [column(0)?, column(1)?, column(2)?];
    let title = header.cell(columns[1]);
    if !in_cents && (title.contains(['¢', '￠']) || words(title).iter().any(|word| word == "cents")) {
        return Err(header.wrong("the header says that the prices are in cents; add --cents"));
    }
    let rows = &rows[first + 1..];
    // A comma without quotes moves the cells after it, even if only an empty one ends up outside.
    let is_wide = |row: &&Row| row.cells.len() > header.cells.len() || row.written > header.written;
    rows.iter().find(is_wide).map_or(Ok((columns, rows)), |row| Err(too_wide(row)))
}

fn too_wide(row: &Row) -> String {
    row.wrong(
        "the row has too many cells. Put quotes around a cell that contains the separator. If the file has more \
         columns than name, price and quantity, name them all in a header",
    )
}

/// Returns the columns with the best title for the name (0), the price (1) or the quantity (2).
fn titled(header: &Row, kind: usize) -> Vec<usize> {
    let title = |cell: &String| {
        let mut words = words(cell);
        while kind == 1 && words.pop_if(|word| UNITS.contains(&word.as_str())).is_some() {}
        words.join(" ")
    };
    let titles: Vec<String> = header.cells.iter().map(title).collect();
    let columns = |wanted: &&str| (0..titles.len()).filter(|at| titles[*at] == *wanted).collect::<Vec<_>>();
    TITLES[kind].iter().map(columns).find(|columns| !columns.is_empty()).unwrap_or_default()
}

fn words(text: &str) -> Vec<String> {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stock(name: &str, price: u64, quantity: u64) -> NewStock {
        NewStock { name: name.to_owned(), price, quantity }
    }

    #[test]
    fn a_sheet_means_the_same_however_it_is_saved() {
        for text in [
            "name,price,quantity\nA,12.50,40\n\"B, Inc.\",1250,3000\n",
            "A,12.5,40\n\n\"B, Inc.\",\"1,250.00\",\"3,000\"",
            "A, \"12.50\", 40,,\n\"B, Inc.\", 1250, 3000,,\n,,,,\n,,,,\n",
            "Name;Price (€);Qty\nA;12,50 €;40\nB, Inc.;1.250 €;3.000\n;;\n",
            "\"A\",\"12,50\",\"40\"\n\"B, Inc.\",\"1\u{a0}250,00\",\"3 000\"\n",
            "sep=|\nA|$12.50|40.0\nB, Inc.|$1,250|3000\n",
            "\t\t\t\n\tA\t12,5\t40\n\tB, Inc.\t1250\t3000\n",
            "Catalog,,,\n# by a, b, c\n,,,\nOn offer,Notes,PRICE ,Stock\n40,\"x;y\nz\",12.50,A\n3000,,1250,\"B, Inc.\"\n",
        ] {
            let expected = vec![stock("A", 1250, 40), stock("B, Inc.", 125_000, 3000)];
            assert_eq!(stocks(text, false), Ok(expected), "{text}");
        }
        assert_eq!(stocks("name,price in cents,qty\nTotal,1250,4", true), Ok(vec![stock("Total", 1250, 4)]));
    }

    #[test]
    fn a_row_that_could_be_misread_gets_an_error_with_its_line() {
        for (text, cause) in [
            ("A;7;1\n\n\nB;1.250;4", "line 4: the price \"1.250\" is ambiguous: it may be 1.25 or 1250"),
            ("sep=;\nA;7;1,000", "line 2: the quantity \"1,000\" is ambiguous"),
            ("A,0.5,1\nB,1.234,4", "line 2: the price \"1.234\" is not a price"),
            ("A,0,1", "line 1: the price \"0\" is not a price"),
            ("A,1,2.5", "line 1: the quantity \"2.5\" is not a whole number"),
            ("A,n/a,1\nB,1,1", "line 1: the price \"n/a\" is not a number"),
            ("A,1\nB,1,1", "line 1: the quantity is missing"),
            ("A,,\nB,1,1", "line 1: the price is missing"),
            ("A,12,50,40", "line 1: the row has too many cells"),
            ("name,price,quantity\nA,1,250.00,40", "line 2: the row has too many cells"),
            ("name,price,quantity,notes\nA,12,50,40,", "line 2: the row has too many cells"),
            ("name,price,quantity,notes\nA,1,1,\"x\nB,1,1,y", "line 2: a quote is never closed"),
            ("A,1,1\n\"B \\\"C\\\"\",1,1", "line 2: a backslash"),
            ("A\t1\t1\n\"B\" Inc.\t1\t1", "line 2: text follows a closing quote"),
            ("A,1,1\nB,\"1\"2,1", "line 2: text follows a closing quote"),
            ("Name;Menge;Preis\nA;1;2", "line 1: the header has 0 columns `price`"),
            ("name,price,price,quantity\nA,1,2,3", "line 1: the header has 2 columns `price`"),
            ("name,price (cents),quantity\nA,1250,3", "add --cents"),
            ("name,Price (¢),quantity\nA,1250,3", "add --cents"),
            ("name,price,quantity\nA,12,50,", "line 2: the row has too many cells"),
            ("A,1,2\nB,1,3\nTotal,2,5", "line 3: this is the total"),
            ("name,price,quantity\n", "no stocks"),
            ("", "no stocks"),
        ] {
            let error = stocks(text, false).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
        assert!(stocks("A,12.50,1", true).unwrap_err().contains("--cents"));
    }
}
