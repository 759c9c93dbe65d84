//! Writes a table entry by entry, outside of lsm-tree's flushes and compactions.

use std::collections::BTreeMap;

use lsm_tree::config::BloomConstructionPolicy;
use lsm_tree::table::Writer;
use lsm_tree::table::writer::LinkedFile;
use lsm_tree::{AbstractTree as _, CompressionType, InternalValue, Table, TableId};

use super::FILTER_BITS_PER_KEY;
use super::files::Pointer;
use super::partial_files::table_path;
use super::tree::Tree;

/// A table that is being written. It is not yet part of the tree.
pub(super) struct TableBuilder {
    writer: Writer,
    /// The blobs that the entries refer to, by file.
    pub(super) links: BTreeMap<u64, LinkedFile>,
}

impl TableBuilder {
    /// Creates the table `id` with the compression of `source`.
    pub(super) fn create(tree: &Tree, id: TableId, source: &Table) -> lsm_tree::Result<Self> {
        let writer = Writer::new(table_path(tree, id), id, 0)?
            .use_data_block_compression(source.metadata.data_block_compression)
            .use_index_block_compression(source.metadata.index_block_compression);
        Ok(TableBuilder::with_writer(writer))
    }

    /// Creates the table `id` with the compression of the last level.
    pub(super) fn compressed(tree: &Tree, id: TableId) -> lsm_tree::Result<Self> {
        let writer = Writer::new(table_path(tree, id), id, 0)?;
        Ok(TableBuilder::with_writer(
            writer.use_data_block_compression(CompressionType::Lz4),
        ))
    }

    fn with_writer(writer: Writer) -> TableBuilder {
        let writer = writer
            .use_bloom_policy(BloomConstructionPolicy::BitsPerKey(FILTER_BITS_PER_KEY))
            .use_partitioned_index()
            .use_partitioned_filter();
        let links = BTreeMap::new();
        TableBuilder { writer, links }
    }

    /// Appends `entry`, which must sort after all earlier ones.
    pub(super) fn write(&mut self, entry: InternalValue) -> lsm_tree::Result<()> {
        if let Some(pointer) = Pointer::of(&entry) {
            let link = self.links.entry(pointer.file).or_insert(LinkedFile {
                blob_file_id: pointer.file,
                bytes: 0,
                on_disk_bytes: 0,
                len: 0,
            });
            link.len += 1;
            link.bytes += u64::from(pointer.value_bytes);
            link.on_disk_bytes += u64::from(pointer.stored_bytes);
        }
        self.writer.write(entry)
    }

    /// Syncs and opens the table. Returns `None` if it has no entries.
    pub(super) fn finish(mut self, tree: &Tree) -> lsm_tree::Result<Option<Table>> {
        for (file, link) in self.links {
            (self.writer).link_blob_file(file, link.len, link.bytes, link.on_disk_bytes);
        }
        let open = |(id, checksum)| {
            let (path, config) = (table_path(tree, id), tree.tree_config());
            let (cache, files) = (config.cache.clone(), config.descriptor_table.clone());
            Table::recover(path, checksum, 0, tree.id(), cache, files, false, false)
        };
        self.writer.finish()?.map(open).transpose()
    }
}
