//! Counts the words of text files.
//!
//! ```sh
//! cargo run -p proffer-examples --example words -- '/usr/share/doc/*/README*' /tmp/words --local
//! ```
//! Lines such as `{"word":"the","times":4731}` are then in the files of `/tmp/words`.

use std::process::ExitCode;

use proffer_stream_engine::typed::{Destination, Job, Origin, Record};

/// An output record; its fields are the columns.
#[derive(Record)]
struct Counted {
    word: String,
    times: i64,
}

/// A job that reads the files that match `texts`, and writes into the directory `counts`.
pub fn job(texts: &str, counts: &str) -> Job {
    let (texts, counts) = (texts.to_owned(), counts.to_owned());
    Job::new("words", move |flow| {
        // `raw` reads each line as a string. `bounded` makes the job finish when all files are read.
        let lines = Origin::<String>::connector("files")
            .with("path", &texts)
            .with("format", "raw")
            .with("bounded", true);
        flow.source("lines", lines)
            .flat_map(|line| {
                let words = line.split(|character: char| !character.is_alphanumeric());
                let words = words.filter(|word| !word.is_empty()).map(str::to_lowercase);
                words.collect::<Vec<String>>()
            })
            // Equal words go to the same worker, wherever they were read.
            .key_by(|word| word.clone())
            .count()
            .map(|(word, times)| Counted {
                word: word.clone(),
                times: *times,
            })
            .sink("counts", Destination::connector("files").with("path", &counts));
    })
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [texts, counts, ..] = &arguments[..] else {
        eprintln!("expected two paths: the text files, and a directory for the counts");
        return ExitCode::from(2);
    };
    // Runs the job locally or as one of its cluster workers, depending on how the program was started.
    proffer_streaming::main(job(texts, counts))
}
