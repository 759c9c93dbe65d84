//! Reads the layers of a keyspace as one: of each key what the newest layer has, in the order of `records::place`.
//!
//! All layers are in that order, so a line of each is all that is held.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;

use bytes::Bytes;

use super::super::failure::Failure;
use super::folder::{Folder, Layer, Part, broken};
use rkv_api::records::{json, place, position};

/// The keys of a backup.
pub(super) struct Layers(pub(super) Vec<Lines>);

impl Layers {
    /// Those from a position on, of layers in the order in which they were written.
    pub(super) fn open(folder: &Folder, layers: &[Layer], from: u64) -> Result<Layers, Failure> {
        let opened = layers.iter().map(|layer| Lines::open(folder, layer, from));
        Ok(Layers(opened.collect::<Result<_, _>>()?))
    }

    /// Where the next key lies; none: there are no more.
    pub(super) fn place(&self) -> Option<&Bytes> {
        self.0.iter().filter_map(|lines| lines.place.as_ref()).min()
    }

    /// Shows the lines of the next key, and goes on to the one behind it. False: the key was deleted, and no line is shown.
    pub(super) fn take(
        &mut self,
        see: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let Some(key) = self.place().cloned() else {
            return Ok(false);
        };
        let mut is_there = None;
        for lines in self.0.iter_mut().rev() {
            let is_newest = is_there.is_none();
            while lines.place.as_ref() == Some(&key) {
                if is_newest {
                    let lives = !json::is_deletion(&lines.line);
                    is_there = Some(lives);
                    if lives {
                        see(&lines.line)?;
                    }
                }
                lines.advance()?;
            }
        }
        Ok(is_there.unwrap_or(false))
    }
}

/// The lines of one layer.
pub(super) struct Lines {
    /// Those behind the one that is read.
    files: VecDeque<PathBuf>,
    file: Option<(PathBuf, BufReader<File>)>,
    line: Vec<u8>,
    /// Where the key of this line lies; none: there are no more.
    place: Option<Bytes>,
}

impl Lines {
    fn open(folder: &Folder, layer: &Layer, from: u64) -> Result<Lines, Failure> {
        let is_before = |part: &&Part| part.until.is_some_and(|until| until <= from);
        let files = layer.files.iter().skip_while(is_before);
        let mut lines = Lines {
            files: files.map(|part| folder.path_of(&part.name)).collect(),
            file: None,
            line: Vec::new(),
            place: None,
        };
        lines.advance()?;
        while lines
            .place
            .as_ref()
            .is_some_and(|place| position(place) < from)
        {
            lines.advance()?;
        }
        Ok(lines)
    }

    fn advance(&mut self) -> Result<(), Failure> {
        loop {
            let (path, file) = match &mut self.file {
                Some(file) => file,
                None => {
                    let Some(path) = self.files.pop_front() else {
                        self.place = None;
                        return Ok(());
                    };
                    let file = File::open(&path).map_err(|why| broken(&path, &why))?;
                    self.file
                        .insert((path, BufReader::with_capacity(256 << 10, file)))
                }
            };
            self.line.clear();
            let read = file.read_until(b'\n', &mut self.line);
            if read.map_err(|why| broken(path, &why))? == 0 {
                self.file = None;
                continue;
            }
            let Some(key) = json::key_of(&self.line) else {
                let text = format!("{} has a line that is no key", path.display());
                return Err(Failure::internal(text));
            };
            self.place = Some(place(&key));
            return Ok(());
        }
    }
}
