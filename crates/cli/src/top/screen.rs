//! The terminal while `rkv top` has it: a screen of its own, without echo, which is as it was when this ends.

use std::io::{IsTerminal, Read, Write, stdin, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::termios::{
    SetArg, SpecialCharacterIndices, Termios, cfmakeraw, tcgetattr, tcsetattr,
};
use terminal_size::{Height, Width, terminal_size};

use super::super::failure::Failure;

/// Another screen, no cursor, lines that are cut at the edge.
const OPEN: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const CLOSE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// What is between these two is shown at once, by terminals that can.
const HOLD: &str = "\x1b[?2026h";
const SHOW: &str = "\x1b[?2026l";
/// So many tenths of a second a key is waited for.
const WAIT: u8 = 1;

/// A terminal that was taken.
pub(super) struct Screen {
    before: Termios,
    is_ended: Arc<AtomicBool>,
    drawn: String,
}

/// What somebody pressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Key {
    Quit,
    Letter(char),
}

/// Whether there is one to take.
pub(super) fn is_there() -> bool {
    stdin().is_terminal() && stdout().is_terminal()
}

/// Columns and lines.
pub(super) fn size() -> (usize, usize) {
    terminal_size().map_or((80, 24), |(Width(columns), Height(lines))| {
        (columns.into(), lines.into())
    })
}

impl Screen {
    pub(super) fn open() -> Result<Screen, Failure> {
        let failed = |why| Failure::internal(format!("the terminal cannot be used: {why}"));
        let is_ended = end_by_signals().map_err(failed)?;
        let before = tcgetattr(stdin()).map_err(failed)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        raw.control_chars[SpecialCharacterIndices::VMIN as usize] = 0;
        raw.control_chars[SpecialCharacterIndices::VTIME as usize] = WAIT;
        tcsetattr(stdin(), SetArg::TCSANOW, &raw).map_err(failed)?;
        let screen = Screen {
            before,
            is_ended,
            drawn: String::new(),
        };
        print(OPEN);
        Ok(screen)
    }

    /// Draws over what was there, without clearing it first: what stays the same does not flicker.
    pub(super) fn draw(&mut self, lines: &[String]) {
        let mut text = format!("{HOLD}\x1b[H");
        text += &lines.join("\x1b[K\r\n");
        text += "\x1b[K\x1b[J";
        text += SHOW;
        if text != self.drawn {
            print(&text);
            self.drawn = text;
        }
    }

    /// The terminal has another size: what is there may be anything.
    pub(super) fn forget(&mut self) {
        self.drawn.clear();
    }

    /// What was pressed within a moment.
    pub(super) fn key(&self) -> Option<Key> {
        if self.is_ended.load(Ordering::Relaxed) {
            return Some(Key::Quit);
        }
        let mut bytes = [0; 16];
        match stdin().lock().read(&mut bytes) {
            Ok(0) => None,
            // Escape, Ctrl-C, Ctrl-D and Ctrl-\ end it; what begins with Escape is another key.
            Ok(1) if matches!(bytes[0], 0x1b | 0x03 | 0x04 | 0x1c | b'q' | b'Q') => Some(Key::Quit),
            Ok(_) if bytes[0] == 0x1b => None,
            Ok(_) => Some(Key::Letter(char::from(bytes[0]))),
            // The terminal is gone.
            Err(_) => Some(Key::Quit),
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        print(CLOSE);
        // Nothing is left that could be done about it.
        let _ = tcsetattr(stdin(), SetArg::TCSADRAIN, &self.before);
    }
}

fn print(text: &str) {
    let mut out = stdout().lock();
    // A terminal that is gone is noticed when a key is read.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// A signal to end leaves time to give the terminal back. All threads that begin later leave it to the one that waits here.
fn end_by_signals() -> nix::Result<Arc<AtomicBool>> {
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        signals.add(signal);
    }
    signals.thread_block()?;
    let is_ended = Arc::new(AtomicBool::new(false));
    let told = is_ended.clone();
    std::thread::spawn(move || {
        if signals.wait().is_ok() {
            told.store(true, Ordering::Relaxed);
        }
    });
    Ok(is_ended)
}
