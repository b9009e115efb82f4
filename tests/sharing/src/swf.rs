//! A reader of job logs in the Standard Workload Format (SWF) of the Parallel Workloads Archive.
//!
//! A line has 18 numbers, of which -1 means unknown. A semicolon starts a comment.

const FIELDS: usize = 18;
/// Larger numbers in the fields that are used are rejected, so that sums of milliseconds cannot overflow.
const NUMBER_MAX: f64 = 4e9;

/// A job of a log.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    pub submit_seconds: f64,
    pub run_seconds: f64,
    pub limit_seconds: Option<f64>,
    pub cpus: u32,
    pub user: Option<u32>,
}

/// Returns the jobs that ran, in the order of submission. Jobs without a run time or CPUs are skipped.
///
/// # Errors
/// A message that names the malformed line and field.
pub fn parse(text: &str) -> Result<Vec<Record>, String> {
    let mut records = Vec::new();
    for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let data = line.split(';').next().unwrap_or_default();
        let fields: Vec<&str> = data.split_whitespace().collect();
        if !fields.is_empty() {
            records.extend(record(&fields).map_err(|problem| format!("line {}: {problem}", index + 1))?);
        }
    }
    if records.is_empty() {
        return Err("no job has a submit time, a run time and a number of processors".to_owned());
    }
    records.sort_by(|a, b| a.submit_seconds.total_cmp(&b.submit_seconds));
    Ok(records)
}

fn record(fields: &[&str]) -> Result<Option<Record>, String> {
    if fields.len() < FIELDS {
        let count = fields.len();
        return Err(format!("{count} fields, but the Standard Workload Format has {FIELDS}"));
    }
    let field = |number: usize, name: &str| match fields[number - 1].parse::<f64>() {
        Ok(value) if value.abs() <= NUMBER_MAX => Ok((value >= 0.0).then_some(value)),
        _ => Err(format!(
            "field {number} ({name}) is {:?}; accepted: a number up to {NUMBER_MAX}, or -1",
            fields[number - 1]
        )),
    };
    let positive = |number, name| field(number, name).map(|value| value.filter(|value| *value > 0.0));
    let submit = field(2, "submit time")?;
    let run = positive(4, "run time")?;
    let cpus = positive(5, "allocated processors")?.or(positive(8, "requested processors")?);
    let (limit_seconds, user) = (positive(9, "requested time")?, field(12, "user")?);
    Ok(submit.zip(run).zip(cpus).map(|((submit, run), cpus)| Record {
        submit_seconds: submit,
        run_seconds: run,
        limit_seconds,
        cpus: cpus.ceil() as u32,
        user: user.map(|user| user as u32),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(submit: &str, run: &str, allocated: &str, requested: &str, limit: &str) -> String {
        format!("1 {submit} 0 {run} {allocated} -1 -1 {requested} {limit} -1 1 7 -1 -1 -1 -1 -1 -1\r\n")
    }

    #[test]
    fn comments_unknown_fields_and_crlf_are_read() {
        let text = [
            "; Version: 2.2\r\n\r\n  ; indented\r\n".to_owned(),
            line("20", "1.5", "-1", "8", "-1"),
            line("10", "60", "4", "2", "100"),
            line("30", "-1", "4", "4", "100"),
            line("40", "60", "-1", "-1", "100"),
        ];
        let records = parse(&text.concat()).unwrap();
        let read: Vec<_> = records.iter().map(|job| (job.cpus, job.limit_seconds)).collect();
        assert_eq!(read, [(4, Some(100.0)), (8, None)]);
    }

    #[test]
    fn errors_name_the_line_and_the_field() {
        let error = |text: &str| parse(text).unwrap_err();
        assert!(error(";\n1 2 3").starts_with("line 2: 3 fields"));
        for run in ["soon", "NaN", "inf", "1e300"] {
            assert!(error(&line("0", run, "1", "1", "1")).starts_with("line 1: field 4 (run time)"));
        }
        assert!(error("; empty").starts_with("no job"));
    }
}
