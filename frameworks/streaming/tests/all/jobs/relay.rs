//! A TCP relay between two workers that records the traffic.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// Runs until the test process exits.
pub(crate) struct Relay {
    /// The listen address.
    pub(crate) address: String,
    to: Arc<Mutex<String>>,
    heard: Arc<Mutex<Vec<u8>>>,
}

impl Relay {
    pub(crate) fn start(host: &str) -> Relay {
        let listener = TcpListener::bind((host, 0)).unwrap();
        let relay = Relay {
            address: listener.local_addr().unwrap().to_string(),
            to: Arc::default(),
            heard: Arc::default(),
        };
        let (to, heard) = (relay.to.clone(), relay.heard.clone());
        thread::spawn(move || {
            for near in listener.incoming() {
                let near = near.unwrap();
                // The client retries if the target is not listening yet.
                let Ok(far) = TcpStream::connect(&*to.lock().unwrap()) else {
                    continue;
                };
                for (from, into) in [(&near, &far), (&far, &near)] {
                    let (from, into) = (from.try_clone().unwrap(), into.try_clone().unwrap());
                    let heard = heard.clone();
                    thread::spawn(move || copy(from, into, &heard));
                }
            }
        });
        relay
    }

    /// Sets the target for new connections.
    pub(crate) fn lead_to(&self, address: &str) {
        address.clone_into(&mut self.to.lock().unwrap());
    }

    /// Returns true if the traffic contained the text.
    pub(crate) fn heard(&self, text: &str) -> bool {
        let heard = self.heard.lock().unwrap();
        heard.windows(text.len()).any(|part| part == text.as_bytes())
    }
}

fn copy(mut from: TcpStream, mut into: TcpStream, heard: &Mutex<Vec<u8>>) {
    let mut buffer = [0; 16 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        heard.lock().unwrap().extend_from_slice(&buffer[..count]);
        if into.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = into.shutdown(Shutdown::Write);
}
