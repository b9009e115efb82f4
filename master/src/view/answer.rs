//! An answer while it is read.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use proffer_http::Refusal;
use proffer_master_core::view::View;
use tokio::sync::OwnedSemaphorePermit;

use super::outline::{Outline, Piece};
use super::places::{PLACES, failed, in_background, place};
use super::polls::{Reuse, lock};

/// So many pieces are kept after they were written, for readers that come to them later. Who is slower has them written anew.
const KEPT: usize = 32;
/// So many pieces are asked for at a time: one waits for each place while another is written there.
const AHEAD: usize = 2 * PLACES;

/// An answer that is written as its readers take it.
#[derive(Debug)]
pub struct Answer {
    view: Arc<View>,
    length: Option<usize>,
    is_large: bool,
    pieces: Vec<Piece>,
    /// Those that were written lately, in the order of the pieces.
    written: Vec<tokio::sync::Mutex<Option<Vec<Bytes>>>>,
    /// Their numbers, the oldest first.
    latest: Mutex<VecDeque<usize>>,
    /// Each piece that is being written, or waits for a place, has a copy.
    at_work: Arc<()>,
    /// Others may begin an answer when this is given back.
    turn: Mutex<Option<OwnedSemaphorePermit>>,
    /// Where its question is polled.
    reuse: Option<Reuse>,
}

impl Answer {
    pub(super) fn new(
        view: Arc<View>,
        outline: Outline,
        turn: Option<OwnedSemaphorePermit>,
        reuse: Option<Reuse>,
    ) -> Self {
        let (length, is_large) = (outline.length, outline.is_large());
        let pieces = outline.into_pieces();
        let length = length.or_else(|| pieces.iter().map(Piece::length).sum());
        Answer {
            view,
            length,
            is_large,
            written: pieces.iter().map(|_| tokio::sync::Mutex::default()).collect(),
            pieces,
            latest: Mutex::default(),
            at_work: Arc::default(),
            turn: Mutex::new(turn),
            reuse,
        }
    }

    /// An answer for one reader, which knows its length: where that takes it, everything is written twice.
    pub fn measured(view: Arc<View>, outline: Outline) -> Self {
        let mut answer = Answer::new(view, outline, None, None);
        let mut written = Vec::new();
        let length = |piece: &Piece| {
            written.clear();
            piece.write(&answer.view, &mut written);
            written.len()
        };
        answer.length = answer.length.or_else(|| Some(answer.pieces.iter().map(length).sum()));
        answer
    }

    /// Appends all of it.
    pub fn write(&self, out: &mut Vec<u8>) {
        for piece in &self.pieces {
            piece.write(&self.view, out);
        }
    }

    /// How many bytes it has, where that is known before it is written.
    pub fn length(&self) -> Option<usize> {
        self.length
    }

    /// Whether it takes long to send.
    pub fn is_large(&self) -> bool {
        self.is_large
    }

    /// Whether it waits for its readers, and not for a processor.
    pub(super) fn is_idle(&self) -> bool {
        Arc::strong_count(&self.at_work) == 1
    }

    /// Its readers are slow: it holds up nobody any more.
    pub(super) fn stand_back(&self) {
        self.give_turn_back();
        self.reuse.iter().for_each(Reuse::give_up);
    }

    /// Lets others begin.
    fn give_turn_back(&self) {
        drop(lock(&self.turn).take());
    }

    /// Everything, in order.
    pub fn read(self: Arc<Self>) -> Pin<Box<dyn Stream<Item = Result<Bytes, Refusal>> + Send>> {
        let (count, answer) = (self.pieces.len(), self.clone());
        let pieces = stream::iter(0..count).map(move |index| {
            // Others may wait for the same piece: it goes on while this reader takes nothing.
            let piece = answer.clone().piece(index);
            let piece = match answer.is_large() {
                true => in_background(piece),
                false => tokio::spawn(piece),
            };
            async { piece.await.unwrap_or_else(|_| Err(failed())) }
        });
        let pieces = pieces.buffered(AHEAD).enumerate().map(move |(index, texts)| {
            if index + 1 == count && texts.is_ok() {
                self.reuse.iter().for_each(Reuse::finish);
            }
            texts.map(|texts| stream::iter(texts).map(Ok))
        });
        pieces.try_flatten().boxed()
    }

    async fn piece(self: Arc<Self>, index: usize) -> Result<Vec<Bytes>, Refusal> {
        if index + 1 == self.pieces.len() {
            self.give_turn_back();
        }
        if let Piece::Text(text) = &self.pieces[index] {
            return Ok(vec![text.clone()]);
        }
        let mut written = self.written[index].lock().await;
        if let Some(written) = &*written {
            return Ok(written.clone());
        }
        let _at_work = self.at_work.clone();
        let answer = self.clone();
        let texts = place().await.work(move || answer.texts(index)).await?;
        *written = Some(texts.clone());
        drop(written);
        self.forget_old(index);
        Ok(texts)
    }

    fn texts(&self, index: usize) -> Vec<Bytes> {
        let piece = &self.pieces[index];
        if let (Piece::Entries(some), Some(reuse)) = (piece, &self.reuse)
            && let Some(texts) = reuse.write(some)
        {
            return texts;
        }
        let mut out = Vec::new();
        piece.write(&self.view, &mut out);
        vec![out.into()]
    }

    /// A piece was written: the oldest of too many is not kept any more.
    fn forget_old(&self, index: usize) {
        let mut latest = lock(&self.latest);
        latest.push_back(index);
        if latest.len() > KEPT
            && let Some(oldest) = latest.pop_front()
            && let Ok(mut written) = self.written[oldest].try_lock()
        {
            *written = None;
        }
    }
}
