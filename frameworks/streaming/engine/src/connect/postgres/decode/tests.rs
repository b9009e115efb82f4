use std::sync::Arc;

use arrow_cast::display::{ArrayFormatter, FormatOptions};
use proptest::prelude::*;

use super::*;
use crate::batch::Schema;
use crate::encoding::patterns::Patterns;

const VARCHAR: DataType = DataType::Utf8;
const INT: DataType = DataType::Int32;
const BIGINT: DataType = DataType::Int64;
const DOUBLE: DataType = DataType::Float64;
const DECIMAL: DataType = DataType::Decimal128(10, 2);
const REJECTED: &str = "rejected";

fn array(element: DataType) -> DataType {
    DataType::List(Arc::new(Field::new_list_field(element, true)))
}

fn row() -> DataType {
    DataType::Struct(vec![Field::new("a", INT, true)].into())
}

fn decoder(source: &Type, declared: &DataType, conversion: Conversion) -> Result<ColumnDecoder, String> {
    let field = Field::new("c", declared.clone(), true);
    ColumnDecoder::new(&TableColumn::built_in(source), &field, conversion)
}

fn decode(mut decoder: ColumnDecoder, declared: &DataType, value: &[u8]) -> String {
    let schema = Arc::new(Schema::new(vec![Field::new("c", declared.clone(), true)]));
    let mut builder = BatchBuilder::new(&schema, &Patterns::default()).unwrap();
    if decoder.append(&mut builder, 0, Some(value)).is_err() {
        return REJECTED.to_owned();
    }
    builder.end().unwrap();
    let (batch, options) = (builder.take(), FormatOptions::new().with_null("NULL"));
    let formatter = ArrayFormatter::try_new(batch.column(0), &options).unwrap();
    formatter.value(0).to_string()
}

/// Checks the results of the exact and of the legacy conversion.
#[track_caller]
fn check(source: Type, value: &str, declared: DataType, expected: [&str; 2]) {
    let result = |conversion| {
        decode(
            decoder(&source, &declared, conversion).unwrap(),
            &declared,
            value.as_bytes(),
        )
    };
    assert_eq!([Conversion::Exact, Conversion::Legacy].map(result), expected);
}

#[test]
fn a_varchar_has_the_text_of_the_server_unless_the_conversion_is_legacy() {
    for (source, value, legacy) in [
        (Type::FLOAT8, "1e+21", "1e21"),
        (Type::FLOAT4, "1", "1.0"),
        (Type::NUMERIC, "1.000", "1.000"),
        (Type::INET, "::1.2.3.4/120", "::102:304/120"),
        (Type::CIDR, "192.0.2.1/32", "192.0.2.1/32"),
        (Type::BYTEA, r"\x00ff", "AP8="),
        (Type::DATE, "0044-03-15 BC", "-0043-03-15"),
        (Type::DATE, "infinity", "9999-12-31"),
        (Type::TIMESTAMP, "infinity", "9999-12-31T23:59:59.999Z"),
        (
            Type::TIMESTAMPTZ,
            "1969-12-31 23:59:59.9999+00",
            "1969-12-31T23:59:59.999Z",
        ),
        (Type::TIMETZ, "01:00:00.5+05:30:15", "19:29:45.5"),
        (Type::INTERVAL, "-1 years -1 mons +391 days -00:00:01.5", "86398500000"),
        (Type::INT4_ARRAY, "[0:1][1:1]={{1},{NULL}}", "[[1],[null]]"),
        (Type::TEXT_ARRAY, r#"{"a\\\"b","NULL",""}"#, r#"["a\\\"b","NULL",""]"#),
        (Type::JSONB_ARRAY, r#"{"{\"a\": 1}",2}"#, r#"[{"a": 1},2]"#),
        (Type::INT4_RANGE, "[1,4)", "[1,4)"),
    ] {
        check(source, value, VARCHAR, [value, legacy]);
    }
    check(Type::BOOL, "t", VARCHAR, ["true"; 2]);
    check(Type::BPCHAR, " a\t  ", VARCHAR, [" a\t", " a\t  "]);
    check(Type::BPCHAR_ARRAY, r#"{"a "}"#, array(VARCHAR), ["[a]", "[a ]"]);
}

#[test]
fn a_value_that_the_declared_type_cannot_hold_is_rejected() {
    check(Type::DATE, "infinity", DataType::Date32, [REJECTED, "9999-12-31"]);
    check(
        Type::TIMESTAMP,
        "-infinity",
        EVENT_TIME,
        [REJECTED, "0001-01-01T00:00:00"],
    );
    check(
        Type::TIMESTAMP,
        "294276-12-31 23:59:59",
        TIMESTAMP_MICROS,
        [REJECTED; 2],
    );
    check(Type::INTERVAL, "178000000 years", BIGINT, [REJECTED; 2]);
    check(
        Type::INT4_ARRAY,
        "{{1,2},{3,4}}",
        array(INT),
        [REJECTED, "[NULL, NULL]"],
    );
    check(Type::INT4_ARRAY, "{1}", array(array(INT)), [REJECTED, "[NULL]"]);
    check(Type::INT4_ARRAY, "[0:0]={1}", array(INT), [REJECTED, "[1]"]);
    check(Type::TEXT_ARRAY, "{{a}}", array(VARCHAR), [REJECTED, r#"[["a"]]"#]);
    check(Type::INT8_ARRAY, "{1,5000000000}", array(INT), [REJECTED, "[1, NULL]"]);
    check(Type::NUMERIC_ARRAY, "{NaN}", array(DECIMAL), [REJECTED, "[NULL]"]);
    check(Type::JSONB, r#"{"a": "x"}"#, row(), [REJECTED, "{a: NULL}"]);
    check(Type::JSONB, "[1]", array(row()), [REJECTED, "[NULL]"]);
}

#[test]
fn declared_types_parse_the_text() {
    check(Type::NUMERIC, "1.000", INT, ["1"; 2]);
    check(Type::FLOAT4, "1e+06", INT, ["1000000"; 2]);
    check(
        Type::INTERVAL,
        "-2562047788:00:54.775808",
        BIGINT,
        ["-9223372036854775808"; 2],
    );
    check(Type::INT4_ARRAY, "{}", array(array(INT)), ["[]"; 2]);
    check(
        Type::BOX_ARRAY,
        "{(1,1),(0,0);NULL}",
        array(VARCHAR),
        ["[(1,1),(0,0), NULL]"; 2],
    );
    check(Type::JSONB, r#"{"b": "x"}"#, row(), ["{a: NULL}"; 2]);
    let (value, expected) = (r#"{"1969-12-31 23:59:59.999999+00"}"#, "[1969-12-31T23:59:59.999999]");
    check(Type::TIMESTAMPTZ_ARRAY, value, array(TIMESTAMP_MICROS), [expected; 2]);
}

#[test]
fn rounding_is_detected() {
    for (source, declared, exact, rounded) in [
        (
            Type::TIMESTAMP,
            EVENT_TIME,
            "2026-03-01 12:00:00.001",
            "2026-03-01 12:00:00.0011",
        ),
        (Type::TIMETZ, TIME, "01:00:00+00", "01:00:00+02"),
        (Type::NUMERIC, DECIMAL, "-1.2500", "0.001"),
        (Type::NUMERIC, INT, "0.00", "10.5"),
        (Type::NUMERIC, DOUBLE, "0.10", "0.10000000000000000001"),
        (Type::NUMERIC, DOUBLE, "NaN", "1.00000000000000000001"),
        (Type::INT8, DOUBLE, "9007199254740992", "9007199254740993"),
        (Type::FLOAT8, DECIMAL, "1e+06", "1e-05"),
        (Type::NUMERIC_ARRAY, array(DECIMAL), "{1.25,NULL}", "{1,1.255}"),
    ] {
        let exact_decoder = decoder(&source, &declared, Conversion::Exact).unwrap();
        let is_lost = [exact, rounded].map(|value| exact_decoder.loses_precision(value.as_bytes()));
        assert_eq!(
            (exact_decoder.may_lose_precision(), is_lost),
            (true, [false, true]),
            "{rounded}"
        );
        assert!(
            !decoder(&source, &VARCHAR, Conversion::Exact)
                .unwrap()
                .may_lose_precision()
        );
        assert!(
            !decoder(&source, &declared, Conversion::Legacy)
                .unwrap()
                .may_lose_precision()
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn any_text_is_a_value_or_an_error(
        text in r#"(\{|\}|,|"|\\|\\x|\[|=|-|\+|:|\.| |e|é| BC| days |0|01|-01-01|99999999999|9223372036854775807){0,8}"#,
    ) {
        for source in (0..4_000).filter_map(Type::from_oid) {
            for declared in [VARCHAR, DOUBLE, DECIMAL, EVENT_TIME, TIMESTAMP_MICROS, TIME, array(VARCHAR)] {
                for conversion in [Conversion::Exact, Conversion::Legacy] {
                    let Ok(decoder) = decoder(&source, &declared, conversion) else { continue };
                    decoder.loses_precision(text.as_bytes());
                    let schema = Arc::new(Schema::new(vec![Field::new("c", declared.clone(), true)]));
                    let mut builder = BatchBuilder::new(&schema, &Patterns::default()).unwrap();
                    let is_value = { decoder }.append(&mut builder, 0, Some(text.as_bytes())).is_ok();
                    if is_value { builder.end().unwrap() } else { builder.roll_back() }
                    prop_assert_eq!(builder.take().num_rows(), usize::from(is_value));
                }
            }
        }
    }
}
