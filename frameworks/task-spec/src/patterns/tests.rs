//! Tests of the limits of patterns, and of their results against the `regex` crate.

use proptest::prelude::*;
use regex::Regex;

use super::*;

fn check_all(patterns: &[String]) -> Result<(), Rejection> {
    let mut budget = PatternBudget::default();
    patterns
        .iter()
        .try_for_each(|pattern| budget.add("like", "rack", pattern))
}

#[test]
fn ordinary_patterns_are_accepted_and_reach_the_masters() {
    let hosts: Vec<String> = (0..120).map(|number| format!("node{number:03}")).collect();
    for (pattern, matching, other) in [
        (r"\w+-\d{1,3}", "zürich-٣", "web-1234"),
        (r"\w{1,63}(\.\w{1,63}){0,3}", "a.example.com", "a..b"),
        (r"(?i)[\w-]+\.EXAMPLE\.com", "Web-1.example.COM", "web.example.org"),
        (r"(?i)\pL+", "Köln", "k1"),
        (r".*-[a-z0-9]{8}", "web-0123abcd", "web-0123"),
        (&hosts.join("|"), "node119", "node120"),
    ] {
        assert_eq!(check_all(&[pattern.to_owned()]), Ok(()));
        assert!(matches(pattern, matching) && !matches(pattern, other), "{pattern}");
        assert_ne!(for_master(pattern), MasterPattern::Unavailable, "{pattern}");
    }
}

#[test]
fn costly_patterns_are_refused_before_they_are_compiled() {
    for pattern in [
        r"\w{2000}",
        r"((a{100}){100}){100}",
        r"(((((){9999}){9999}){9999}){9999}){9999}",
        r"(.?){500}",
        r"(?i)[\S][\S]",
        r"(?i)[[[ -\x{10FFFF}]a]b]",
        &r"\p{age:15.0}".repeat(80),
    ] {
        let rejection = check_all(&[pattern.to_owned()]).unwrap_err();
        assert!(rejection.accepted.contains("at most 2048"), "{rejection}");
        assert!(!cache().programs.contains_key(pattern));
        assert_eq!(check_syntax("like", pattern), Ok(()));
        assert_eq!(for_master(pattern), MasterPattern::Unavailable);
    }
    let unknown = check_all(&[r"\p{Unknown}".to_owned()]).unwrap_err();
    assert!(unknown.accepted.contains("syntax"), "{unknown}");
}

#[test]
fn distinct_patterns_share_one_limit() {
    let distinct: Vec<String> = (0..32).map(|number| format!(r"\w{{{}}}", 150 + number)).collect();
    assert!(check_all(&distinct).unwrap_err().accepted.contains("4096 together"));
    assert_eq!(check_all(&vec![distinct[0].clone(); 3_200]), Ok(()));
    let one_a_step: Vec<String> = (0..100).map(|number| format!(r"gpu{number}-\d+")).collect();
    assert_eq!(check_all(&one_a_step), Ok(()));
}

#[test]
fn stored_patterns_keep_their_meaning() {
    assert!(matches("a{3000}", &"a".repeat(3_000)));
    assert!(matches("a)|(b", "ax") && !matches("a)|(b", "xa"));
    assert_eq!(for_master("a)|(b"), MasterPattern::Unavailable);
}

#[test]
fn a_full_cache_drops_programs_and_keeps_results() {
    let mut cache = Cache::default();
    assert!(cache.matches("a+", "aa"));
    cache.program_bytes = CACHE_BYTES_MAX;
    cache.evict();
    assert!(cache.matches("a+", "aa") && cache.programs.is_empty());
    cache.entry_bytes = CACHE_BYTES_MAX;
    cache.evict();
    assert!(cache.entries.is_empty() && cache.values.is_empty());
}

fn patterns() -> impl Strategy<Value = String> {
    let atoms = [
        "a",
        "k",
        "é",
        "-",
        ".",
        r"\d",
        r"\s",
        r"\b",
        "[^a]",
        "[é-ü]",
        "(?i:k)",
        "(?i:é)",
        r"(?-u:\w)",
        "$",
        "",
    ];
    let atom = prop::sample::select(atoms.to_vec()).prop_map(str::to_owned);
    atom.prop_recursive(3, 8, 2, |inner| {
        let operator = prop::sample::select(vec!["?", "*", "+", "{2}", "{0,2}", "+?"]);
        prop_oneof![
            (inner.clone(), operator).prop_map(|(inner, operator)| format!("(?:{inner}){operator}")),
            (inner.clone(), inner.clone()).prop_map(|(left, right)| format!("{left}{right}")),
            (inner.clone(), inner).prop_map(|(left, right)| format!("({left}|{right})")),
        ]
    })
}

proptest! {
    #[test]
    fn results_equal_those_of_the_regex_crate(
        pattern in patterns(),
        values in prop::collection::vec("[akK1 éÉ٣\u{212a}-]{0,3}", 16),
    ) {
        let (mut cache, reference) = (Cache::default(), Regex::new(&anchored(&pattern)).unwrap());
        let reduced = match for_master(&pattern) {
            MasterPattern::Ascii(text) => Some(Regex::new(&anchored(&text)).unwrap()),
            _ => None,
        };
        for value in &values {
            let expected = reference.is_match(value);
            prop_assert_eq!(cache.matches(&pattern, value), expected, "{}", value);
            if let Some(reduced) = &reduced {
                let is_match = reduced.is_match(value);
                prop_assert!(is_match == expected || !is_match && !value.is_ascii(), "{} {}", reduced, value);
            }
        }
    }
}
