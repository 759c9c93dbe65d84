//! Terminal handling for `rkv top`: the alternate screen in raw mode, restored on exit.

use std::io::{IsTerminal, Read, Write, stdin, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::termios::{
    SetArg, SpecialCharacterIndices, Termios, cfmakeraw, tcgetattr, tcsetattr,
};
use terminal_size::{Height, Width, terminal_size};

use crate::failure::Failure;

/// Switches to the alternate screen, hides the cursor and disables line wrapping.
const OPEN: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const CLOSE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// Synchronized update: terminals that support it show everything between these two atomically.
const BEGIN_UPDATE: &str = "\x1b[?2026h";
const END_UPDATE: &str = "\x1b[?2026l";
/// Timeout for reading a key, in tenths of a second.
const KEY_TIMEOUT_TENTHS: u8 = 1;

/// A terminal in raw mode. Dropping it restores the previous settings.
pub(super) struct Screen {
    before: Termios,
    should_quit: Arc<AtomicBool>,
    drawn: String,
}

/// A key press.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Key {
    Quit,
    Letter(char),
}

/// Returns whether both stdin and stdout are terminals.
pub(super) fn is_available() -> bool {
    stdin().is_terminal() && stdout().is_terminal()
}

/// Returns the terminal's columns and lines, or 80 by 24 if unknown.
pub(super) fn size() -> (usize, usize) {
    terminal_size().map_or((80, 24), |(Width(columns), Height(lines))| {
        (columns.into(), lines.into())
    })
}

impl Screen {
    pub(super) fn open() -> Result<Screen, Failure> {
        let failed = |error| Failure::internal(format!("cannot set up the terminal: {error}"));
        let should_quit = watch_signals().map_err(failed)?;
        let before = tcgetattr(stdin()).map_err(failed)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        raw.control_chars[SpecialCharacterIndices::VMIN as usize] = 0;
        raw.control_chars[SpecialCharacterIndices::VTIME as usize] = KEY_TIMEOUT_TENTHS;
        tcsetattr(stdin(), SetArg::TCSANOW, &raw).map_err(failed)?;
        let screen = Screen {
            before,
            should_quit,
            drawn: String::new(),
        };
        print(OPEN);
        Ok(screen)
    }

    /// Overwrites the screen without clearing it first, to avoid flicker.
    pub(super) fn draw(&mut self, lines: &[String]) {
        let mut text = format!("{BEGIN_UPDATE}\x1b[H");
        text += &lines.join("\x1b[K\r\n");
        text += "\x1b[K\x1b[J";
        text += END_UPDATE;
        if text != self.drawn {
            print(&text);
            self.drawn = text;
        }
    }

    /// Forces a redraw after a resize, which leaves the screen's contents undefined.
    pub(super) fn forget(&mut self) {
        self.drawn.clear();
    }

    /// Waits briefly for a key press. A termination signal counts as [`Key::Quit`].
    pub(super) fn key(&self) -> Option<Key> {
        if self.should_quit.load(Ordering::Relaxed) {
            return Some(Key::Quit);
        }
        let mut bytes = [0; 16];
        match stdin().lock().read(&mut bytes) {
            Ok(0) => None,
            // Escape, Ctrl-C, Ctrl-D and Ctrl-\ quit too. Escape sequences are ignored.
            Ok(1) if matches!(bytes[0], 0x1b | 0x03 | 0x04 | 0x1c | b'q' | b'Q') => Some(Key::Quit),
            Ok(_) if bytes[0] == 0x1b => None,
            Ok(_) => Some(Key::Letter(char::from(bytes[0]))),
            // The terminal was closed.
            Err(_) => Some(Key::Quit),
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        print(CLOSE);
        // There is no way to recover from an error here.
        let _ = tcsetattr(stdin(), SetArg::TCSADRAIN, &self.before);
    }
}

fn print(text: &str) {
    let mut out = stdout().lock();
    // A closed terminal is detected by the next read.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// Returns a flag that termination signals set, so that the terminal can be restored before exit.
/// Threads spawned later inherit the blocked signal mask.
fn watch_signals() -> nix::Result<Arc<AtomicBool>> {
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        signals.add(signal);
    }
    signals.thread_block()?;
    let should_quit = Arc::new(AtomicBool::new(false));
    let flag = should_quit.clone();
    std::thread::spawn(move || {
        if signals.wait().is_ok() {
            flag.store(true, Ordering::Relaxed);
        }
    });
    Ok(should_quit)
}
