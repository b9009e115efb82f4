//! The three tables of the Nexmark benchmark. Of every 50 events, one is a person, three are auctions, and 46 are bids.
//!
//! The event number determines the row, and which person and auction ids exist at that point. So references
//! between tables are consistent across workers. Half of the bids are for a hot auction, three quarters are by a hot
//! bidder, and three quarters of the auctions have a hot seller.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, StringArray, TimestampMillisecondArray};

use super::RowGenerator;
use super::numbers::{RowNumbers, RowRng};
use crate::batch::{DataType, EVENT_TIME, SchemaRef, TIMESTAMP_MICROS};
use crate::connect::{OptionError, Options};
use crate::options::table;

const PERSONS: u64 = 1;
const AUCTIONS: u64 = 3;
const EVENTS: u64 = 50;
const BIDS: u64 = EVENTS - PERSONS - AUCTIONS;

const FIRST_ID: u64 = 1_000;
const FIRST_CATEGORY: u64 = 10;
const CATEGORIES: u64 = 5;
/// Rows may refer to ids up to this far ahead of the existing ones.
const ID_LOOKAHEAD: u64 = 10;
/// A *hot* auction or person is one that many rows refer to. The newest id that is a multiple of this number is hot.
const HOT_ID_STRIDE: u64 = 100;
const PERSONS_ACTIVE: u64 = 1_000;
const AUCTIONS_OPEN: u64 = 100;
const CHANNELS: u64 = 10_000;

/// 15 July 2015, in milliseconds since the Unix epoch.
const START_MS: i64 = 1_436_918_400_000;

const CITIES: [(&str, &str); 10] = [
    ("Phoenix", "AZ"),
    ("Los Angeles", "CA"),
    ("San Francisco", "CA"),
    ("Boise", "ID"),
    ("Portland", "OR"),
    ("Bend", "OR"),
    ("Redmond", "WA"),
    ("Seattle", "WA"),
    ("Kent", "WA"),
    ("Cheyenne", "WY"),
];
const FIRST_NAMES: [&str; 11] = [
    "Peter", "Paul", "Luke", "John", "Saul", "Vicky", "Kate", "Julie", "Sarah", "Deiter", "Walter",
];
const LAST_NAMES: [&str; 9] = [
    "Shultz", "Abrams", "Spencer", "White", "Bartels", "Walton", "Smith", "Jones", "Noris",
];
const HOT_CHANNELS: [&str; 4] = ["Google", "Facebook", "Baidu", "Apple"];

#[derive(Debug, Clone, Copy)]
enum Table {
    Person,
    Auction,
    Bid,
}

type Number = fn(&Nexmark, u64) -> u64;
type Text = fn(&Nexmark, u64, &mut String);

/// Computes a column from the event number.
#[derive(Debug, Clone, Copy)]
enum Column {
    Number(Number),
    Time(Number),
    Text(Text),
    /// The time at which the row was generated.
    Emitted,
}

#[derive(Debug)]
pub(super) struct Nexmark {
    table: Table,
    columns: Vec<Column>,
    event_rate: u64,
}

impl Nexmark {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Nexmark, OptionError> {
        let table = match options.string(table::generator::TABLE)?.as_str() {
            "bid" => Table::Bid,
            "auction" => Table::Auction,
            _ => Table::Person,
        };
        let event_rate = options.value(table::generator::EVENT_RATE)?;
        let column = |field: &Arc<crate::batch::Field>| column(table, field.name(), field.data_type());
        Ok(Nexmark {
            table,
            columns: schema.fields().iter().map(column).collect::<Result<_, _>>()?,
            event_rate,
        })
    }

    /// The event number of row `row` of the table.
    fn event(&self, row: u64) -> u64 {
        let (share, offset) = match self.table {
            Table::Person => (PERSONS, 0),
            Table::Auction => (AUCTIONS, PERSONS),
            Table::Bid => (BIDS, PERSONS + AUCTIONS),
        };
        (row / share).wrapping_mul(EVENTS).wrapping_add(offset + row % share)
    }

    fn time_ms(&self, event: u64) -> u64 {
        let elapsed_ms = u128::from(event) * 1_000 / u128::from(self.event_rate);
        (START_MS as u64).wrapping_add(elapsed_ms as u64)
    }

    fn column(&self, column: Column, numbers: &RowNumbers, events: &[u64]) -> ArrayRef {
        let numbers_of =
            |generate: Number| -> Vec<i64> { events.iter().map(|event| generate(self, *event) as i64).collect() };
        match column {
            Column::Number(generate) => Arc::new(Int64Array::from(numbers_of(generate))),
            Column::Time(generate) => Arc::new(TimestampMillisecondArray::from(numbers_of(generate))),
            Column::Text(generate) => Arc::new(self.texts(generate, events)),
            Column::Emitted => numbers.emitted(),
        }
    }

    fn texts(&self, generate: Text, events: &[u64]) -> StringArray {
        let mut builder = arrow_array::builder::StringBuilder::with_capacity(events.len(), events.len() * 16);
        let mut text = String::new();
        for event in events {
            text.clear();
            generate(self, *event, &mut text);
            builder.append_value(&text);
        }
        builder.finish()
    }
}

impl RowGenerator for Nexmark {
    fn columns(&self, numbers: &RowNumbers) -> Vec<ArrayRef> {
        let events: Vec<u64> = numbers.all().map(|row| self.event(row)).collect();
        let column = |column: &Column| self.column(*column, numbers, &events);
        self.columns.iter().map(column).collect()
    }
}

fn column(table: Table, name: &str, data_type: &DataType) -> Result<Column, OptionError> {
    let column = match (table, name) {
        (_, "emitted") => Column::Emitted,
        (_, "date_time") => Column::Time(|nexmark, event| nexmark.time_ms(event)),
        (_, "extra") => Column::Text(|nexmark, event, text| extra(nexmark.table, event, text)),
        (Table::Bid, _) => bid_column(name)?,
        (Table::Auction, _) => auction_column(name)?,
        (Table::Person, _) => person_column(name)?,
    };
    let expected = match column {
        Column::Number(_) | Column::Emitted => DataType::Int64,
        Column::Time(_) => EVENT_TIME,
        Column::Text(_) => DataType::Utf8,
    };
    match *data_type == expected || (expected == EVENT_TIME && *data_type == TIMESTAMP_MICROS) {
        true => Ok(column),
        false => Err(OptionError::new(name, format!("the type {expected}, for kind nexmark"))),
    }
}

fn bid_column(name: &str) -> Result<Column, OptionError> {
    Ok(match name {
        "auction" => Column::Number(|_, event| bid_auction(event)),
        "bidder" => Column::Number(|_, event| bid_bidder(event)),
        "price" => Column::Number(|_, event| price(event, 3)),
        "channel" => Column::Text(|_, event, text| channel(event, text)),
        "url" => Column::Text(|_, event, text| url(event, text)),
        _ => {
            return Err(unknown_column(
                name,
                "auction, bidder, price, channel, url, date_time, extra, emitted",
            ));
        }
    })
}

fn auction_column(name: &str) -> Result<Column, OptionError> {
    Ok(match name {
        "id" => Column::Number(|_, event| FIRST_ID + last_auction(event)),
        "item_name" => Column::Text(|_, event, text| letters(&mut RowRng::new(event, 10), 20, text)),
        "description" => Column::Text(|_, event, text| letters(&mut RowRng::new(event, 11), 100, text)),
        "initial_bid" => Column::Number(|_, event| price(event, 12)),
        "reserve" => Column::Number(|_, event| price(event, 12) + price(event, 13)),
        "expires" => Column::Time(expires),
        "seller" => Column::Number(|_, event| auction_seller(event)),
        "category" => Column::Number(|_, event| FIRST_CATEGORY + RowRng::new(event, 15).next_below(CATEGORIES)),
        _ => {
            let valid_names = "id, item_name, description, initial_bid, reserve, date_time, expires, seller, category, extra, \
                         emitted";
            return Err(unknown_column(name, valid_names));
        }
    })
}

fn person_column(name: &str) -> Result<Column, OptionError> {
    Ok(match name {
        "id" => Column::Number(|_, event| FIRST_ID + last_person(event)),
        "name" => Column::Text(|_, event, text| person_name(event, text)),
        "email_address" => Column::Text(|_, event, text| email(event, text)),
        "credit_card" => Column::Text(|_, event, text| credit_card(event, text)),
        "city" => Column::Text(|_, event, text| text.push_str(city(event).0)),
        "state" => Column::Text(|_, event, text| text.push_str(city(event).1)),
        _ => {
            let valid_names = "id, name, email_address, credit_card, city, state, date_time, extra, emitted";
            return Err(unknown_column(name, valid_names));
        }
    })
}

fn unknown_column(name: &str, valid_names: &str) -> OptionError {
    OptionError::new(name, format!("one of the columns of this Nexmark table: {valid_names}"))
}

/// The index of the last person that exists at an event, from 0.
fn last_person(event: u64) -> u64 {
    event / EVENTS
}

/// The index of the last auction that exists at an event, from 0.
fn last_auction(event: u64) -> u64 {
    let (round, offset) = (event / EVENTS, event % EVENTS);
    match offset {
        0 => (round * AUCTIONS).saturating_sub(1),
        _ => round * AUCTIONS + (offset - PERSONS).min(AUCTIONS - 1),
    }
}

fn bid_auction(event: u64) -> u64 {
    let (rng, last) = (&mut RowRng::new(event, 1), last_auction(event));
    let auction = match rng.next_below(2) {
        0 => {
            let first = last.saturating_sub(AUCTIONS_OPEN);
            first + rng.next_below(last - first + 1 + ID_LOOKAHEAD)
        }
        _ => last / HOT_ID_STRIDE * HOT_ID_STRIDE,
    };
    FIRST_ID + auction
}

fn bid_bidder(event: u64) -> u64 {
    let rng = &mut RowRng::new(event, 2);
    let person = match rng.next_below(4) {
        0 => random_person(event, rng),
        _ => last_person(event) / HOT_ID_STRIDE * HOT_ID_STRIDE + 1,
    };
    FIRST_ID + person
}

fn auction_seller(event: u64) -> u64 {
    let rng = &mut RowRng::new(event, 14);
    let person = match rng.next_below(4) {
        0 => random_person(event, rng),
        _ => last_person(event) / HOT_ID_STRIDE * HOT_ID_STRIDE,
    };
    FIRST_ID + person
}

fn random_person(event: u64, rng: &mut RowRng) -> u64 {
    let persons = last_person(event) + 1;
    let active = persons.min(PERSONS_ACTIVE);
    persons - active + rng.next_below(active + ID_LOOKAHEAD)
}

/// A log-uniform price from 100 to 100 million.
fn price(event: u64, salt: u64) -> u64 {
    (10_f64.powf(RowRng::new(event, salt).next_f64() * 6.0) * 100.0) as u64
}

/// The expiry time, chosen so that about 100 auctions are open at once.
fn expires(nexmark: &Nexmark, event: u64) -> u64 {
    let opened_at = nexmark.time_ms(event);
    let horizon = nexmark.time_ms(event.saturating_add(AUCTIONS_OPEN * EVENTS / AUCTIONS)) - opened_at;
    opened_at + 1 + RowRng::new(event, 16).next_below((horizon * 2).max(1))
}

fn channel(event: u64, text: &mut String) {
    let rng = &mut RowRng::new(event, 4);
    match rng.next_below(2) {
        0 => {
            text.push_str("channel-");
            decimal(rng.next_below(CHANNELS), text);
        }
        _ => text.push_str(HOT_CHANNELS[rng.next_below(4) as usize]),
    }
}

fn url(event: u64, text: &mut String) {
    let rng = &mut RowRng::new(event, 4);
    text.push_str("https://www.nexmark.com/");
    if rng.next_below(2) == 0 {
        let channel = rng.next_below(CHANNELS);
        letters(&mut RowRng::new(channel, 5), 5, text);
        text.push_str("/item.htm?query=1&channel_id=");
        decimal(channel, text);
    } else {
        letters(&mut RowRng::new(rng.next_below(4), 6), 5, text);
        text.push_str("/item.htm?query=1");
    }
}

fn person_name(event: u64, text: &mut String) {
    let rng = &mut RowRng::new(event, 20);
    text.push_str(FIRST_NAMES[rng.next_below(FIRST_NAMES.len() as u64) as usize]);
    text.push(' ');
    text.push_str(LAST_NAMES[rng.next_below(LAST_NAMES.len() as u64) as usize]);
}

fn email(event: u64, text: &mut String) {
    let rng = &mut RowRng::new(event, 21);
    letters(rng, 7, text);
    text.push('@');
    letters(rng, 5, text);
    text.push_str(".com");
}

fn credit_card(event: u64, text: &mut String) {
    let rng = &mut RowRng::new(event, 22);
    for group in 0..4 {
        if group > 0 {
            text.push(' ');
        }
        decimal(1_000 + rng.next_below(9_000), text);
    }
}

fn city(event: u64) -> (&'static str, &'static str) {
    CITIES[RowRng::new(event, 23).next_below(CITIES.len() as u64) as usize]
}

/// Pads a row to about the size that the benchmark specifies for its table.
fn extra(table: Table, event: u64, text: &mut String) {
    let length = match table {
        Table::Person => 100,
        Table::Auction => 320,
        Table::Bid => 50,
    };
    letters(&mut RowRng::new(event, 7), length, text);
}

/// From 3/4 to 5/4 of `length` letters.
fn letters(rng: &mut RowRng, length: u64, text: &mut String) {
    let mut remaining = length - length / 4 + rng.next_below(length / 2 + 1);
    while remaining > 0 {
        let mut bits = rng.next_u64();
        // 60 bits yield 12 letters of 5 bits each. The first six letters are twice as likely.
        for _ in 0..remaining.min(12) {
            text.push(char::from(b'a' + (bits % 32 % 26) as u8));
            bits >>= 5;
        }
        remaining -= remaining.min(12);
    }
}

fn decimal(number: u64, text: &mut String) {
    use std::fmt::Write;
    // Writing to a string does not fail.
    let _ = write!(text, "{number}");
}
