//! From JSON to rows, directed by the schema: what no column wants is passed over without being made anything.

use super::{not_json, unframed};
use crate::batch::RecordBatch;
use crate::encoding::json_scan::{Malformed, Number, Scanner, Text};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::{Column, Rows, Values, put};
use crate::encoding::text::{self, Timestamps};
use crate::format::names::{Meaning, Names};
use crate::format::{Columns, Decoder, Unfit};
use crate::options::OptionError;

/// Reads objects.
#[derive(Debug)]
pub(in crate::format) struct JsonDecoder {
    rows: Rows,
    names: Names,
    /// The members of a record that was read before: the next ones mostly have the same, in the same order.
    shape: Vec<Member>,
    /// How many records had another shape since this one was learnt.
    others: u32,
    timestamps: Timestamps,
    unescaped: Vec<u8>,
}

/// A member of an object.
#[derive(Debug)]
struct Member {
    /// What stands before its value, from the end of the one before: `,"name":`.
    before: Box<[u8]>,
    /// The column of its name.
    column: Meaning,
}

/// After so many records of another shape, the next one is learnt.
const OTHERS_MAX: u32 = 64;
/// A shape has at most so many members.
const MEMBERS_MAX: usize = 1_024;

/// Why an object is no row.
enum Fault {
    Malformed,
    NotText,
    NotObject,
    /// The column cannot hold the value.
    Mistyped(usize),
    Null(usize),
    Missing(Unfit),
}

impl From<Malformed> for Fault {
    fn from(_: Malformed) -> Fault {
        Fault::Malformed
    }
}

impl JsonDecoder {
    pub(in crate::format) fn new(
        columns: &Columns,
        timestamps: Timestamps,
        patterns: &Patterns,
    ) -> Result<JsonDecoder, OptionError> {
        patterns.check(columns.declared())?;
        Ok(JsonDecoder {
            rows: Rows::new(columns.wanted(), patterns)?,
            names: Names::new(columns),
            shape: Vec::new(),
            others: 0,
            timestamps,
            unescaped: Vec::new(),
        })
    }

    fn object(&mut self, scanner: &mut Scanner<'_>) -> Result<(), Fault> {
        if self.others > OTHERS_MAX {
            self.others = 0;
            self.shape.clear();
        }
        let learns = self.shape.is_empty();
        let (mut expected, mut same) = (0, true);
        loop {
            // Members may be missing, but only the first begins with the brace.
            let until = if expected == 0 { 1 } else { expected + 3 };
            let known = (expected..until.min(self.shape.len()))
                .find(|place| !learns && scanner.pass_over(&self.shape[*place].before));
            let column = match known {
                Some(place) => {
                    expected = place + 1;
                    self.shape[place].column
                }
                None => match self.name(scanner, learns)? {
                    Some(column) => {
                        expected = expected.max(1);
                        same = false;
                        column
                    }
                    None => break,
                },
            };
            match column {
                Meaning::Column(column) => self.value(column, scanner)?,
                // A member of exactly the column's name counts more.
                Meaning::Like(column) if !self.rows.has(column) => self.value(column, scanner)?,
                _ => drop(scanner.value(&mut self.unescaped)?),
            }
            if scanner.peek() == b'}' {
                scanner.step();
                break;
            }
        }
        scanner.space();
        if !scanner.is_at_end() {
            return Err(Fault::Malformed);
        }
        if scanner.is_wide() {
            text::utf8(scanner.since(0)).map_err(|_| Fault::NotText)?;
        }
        self.others += u32::from(!same && !learns);
        self.rows.end().map_err(Fault::Missing)
    }

    /// Reads what stands before a value: a brace or a comma, and a name. Returns the column of that name; or nothing at the
    /// end of the object.
    #[inline(never)]
    fn name(&mut self, scanner: &mut Scanner<'_>, learns: bool) -> Result<Option<Meaning>, Fault> {
        let begin = scanner.at();
        let first = begin == 0;
        match (scanner.space(), first) {
            (b'{', true) | (b',', false) => scanner.step(),
            (b'}', false) => {
                scanner.step();
                return Ok(None);
            }
            (_, true) => {
                scanner.value(&mut self.unescaped)?;
                scanner.space();
                return Err(if scanner.is_at_end() {
                    Fault::NotObject
                } else {
                    Fault::Malformed
                });
            }
            _ => return Err(Fault::Malformed),
        }
        match scanner.space() {
            b'"' => {}
            b'}' if first => {
                scanner.step();
                return Ok(None);
            }
            _ => return Err(Fault::Malformed),
        }
        let name = match scanner.string(&mut self.unescaped)? {
            Text::Plain(name) => name,
            Text::Escaped => &self.unescaped,
        };
        let column = self.names.find(name);
        if scanner.space() != b':' {
            return Err(Fault::Malformed);
        }
        scanner.step();
        scanner.space();
        let before = scanner.since(begin);
        if learns && self.shape.len() < MEMBERS_MAX && before.is_ascii() {
            let before = before.into();
            self.shape.push(Member { before, column });
        }
        Ok(Some(column))
    }

    #[inline]
    fn value(&mut self, place: usize, scanner: &mut Scanner<'_>) -> Result<(), Fault> {
        let column = self.rows.column(place);
        // What most values are.
        match &mut column.values {
            Values::BigInts(values) => {
                if let Some(value) = scanner.integer() {
                    values.push(value);
                    return Ok(());
                }
            }
            Values::Timestamps(values) if self.timestamps == Timestamps::Milliseconds => {
                if let Some(value) = scanner.integer() {
                    values.push(value);
                    return Ok(());
                }
            }
            _ => {}
        }
        let next = scanner.peek();
        if next == b'n' {
            scanner.word_is(b"null")?;
            return if column.null() { Ok(()) } else { Err(Fault::Null(place)) };
        }
        let fits = match next {
            b'"' => {
                let text = match scanner.string(&mut self.unescaped)? {
                    Text::Plain(text) => text,
                    Text::Escaped => &self.unescaped,
                };
                column.put_text(text, self.timestamps)
            }
            b'-' | b'0'..=b'9' => put_number(column, &scanner.number()?, self.timestamps),
            b't' | b'f' => {
                let word: &[u8] = if next == b't' { b"true" } else { b"false" };
                scanner.word_is(word)?;
                // `true` would pass as base64.
                !matches!(column.values, Values::Bytes(_)) && column.put_text(word, self.timestamps)
            }
            // An array or an object is text, as it stands.
            _ => {
                let text = scanner.value(&mut self.unescaped)?;
                match &mut column.values {
                    Values::Texts(texts) => texts.put(text),
                    Values::Nested { texts, is_list } if *is_list == (next == b'[') => texts.put(text),
                    _ => false,
                }
            }
        };
        if fits { Ok(()) } else { Err(Fault::Mistyped(place)) }
    }

    #[cold]
    fn refuse(&mut self, fault: &Fault, record: &[u8]) -> Unfit {
        self.rows.forget();
        let json = unframed(record);
        if json.len() < record.len() && json.trim_ascii_start().first() != Some(&b'{') {
            return not_json(record);
        }
        if let Err(unfit) = text::utf8(json) {
            return unfit;
        }
        match fault {
            Fault::Malformed | Fault::NotText => Unfit::new("not JSON"),
            Fault::NotObject => Unfit::new("not a JSON object"),
            Fault::Mistyped(column) => self.rows.mistyped(*column),
            Fault::Null(column) => self.rows.missing(*column),
            Fault::Missing(unfit) => unfit.clone(),
        }
    }
}

#[inline]
fn put_number(column: &mut Column, number: &Number<'_>, timestamps: Timestamps) -> bool {
    // Programs that keep all numbers as DOUBLE write `5.0`.
    let whole = || number.integer().or_else(|| text::integer(text::whole(number.text)));
    let small = || whole().and_then(|number| i32::try_from(number).ok());
    match &mut column.values {
        Values::Booleans(_) | Values::Times(_) | Values::Bytes(_) => false,
        Values::Dates(values) if timestamps == Timestamps::Iso => put(values, text::date(number.text)),
        Values::Ints(values) | Values::Dates(values) => put(values, small()),
        Values::BigInts(values) => put(values, whole()),
        Values::Doubles(values) => put(values, number.double()),
        Values::Decimals {
            values,
            precision,
            scale,
        } => put(values, text::decimal(number.text, *precision, *scale)),
        Values::Texts(texts) => texts.put(number.text),
        Values::Patterned { .. } => column.put_text(number.text, timestamps),
        Values::Nested { .. } => false,
        Values::Timestamps(values) => match timestamps {
            Timestamps::Milliseconds => put(values, whole()),
            _ => put(values, timestamps.number(text::whole(number.text))),
        },
    }
}

impl Decoder for JsonDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), Unfit> {
        let read = self.object(&mut Scanner::new(unframed(record)));
        read.map_err(|fault| self.refuse(&fault, record))
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn take(&mut self) -> RecordBatch {
        self.rows.take()
    }
}
