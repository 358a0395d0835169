//! What a disk must hold. Every write fills whole sectors with one byte, so the model keeps one byte for each sector.

use std::ops::Range;

use anyhow::{bail, ensure};

pub const SECTOR_SIZE: usize = 512;
pub const SECTORS_PER_MIB: usize = (1 << 20) / SECTOR_SIZE;
/// What a damaged sector is filled with. No write uses it.
pub const DAMAGE_BYTE: u8 = 0xff;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Sector {
    byte: u8,
    /// Whether it may hold [`DAMAGE_BYTE`] instead. Replicas have no checksums, so a copy that is made while they
    /// differ may come from either.
    in_doubt: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Content(Vec<Sector>);

impl Content {
    pub fn zeroes(sectors: usize) -> Content {
        Content(vec![Sector::default(); sectors])
    }

    pub fn sectors(&self) -> usize {
        self.0.len()
    }

    pub fn grow_to(&mut self, sectors: usize) {
        self.0.resize(sectors, Sector::default());
    }

    /// Returns `None` if the range is not within the disk.
    pub fn fill(&mut self, sectors: Range<usize>, byte: u8) -> Option<()> {
        self.0.get_mut(sectors)?.fill(Sector { byte, in_doubt: false });
        Some(())
    }

    pub fn is_in_doubt(&self, sector: usize) -> bool {
        self.0.get(sector).is_some_and(|sector| sector.in_doubt)
    }

    /// Ignores a sector beyond the end, since a snapshot may be smaller than its disk.
    pub fn set_in_doubt(&mut self, sector: usize, in_doubt: bool) {
        if let Some(sector) = self.0.get_mut(sector) {
            sector.in_doubt = in_doubt;
        }
    }

    /// Compares every byte. The error names the first that differs.
    pub fn compare(&self, found: &[u8]) -> anyhow::Result<()> {
        let size = self.sectors() * SECTOR_SIZE;
        ensure!(found.len() == size, "it has {} bytes, and should have {size}", found.len());
        for (index, (sector, found)) in self.0.iter().zip(found.chunks(SECTOR_SIZE)).enumerate() {
            if found == [sector.byte; SECTOR_SIZE] || (sector.in_doubt && found == [DAMAGE_BYTE; SECTOR_SIZE]) {
                continue;
            }
            let within = found.iter().take_while(|byte| **byte == sector.byte).count();
            bail!("byte {} is {}, and should be {}", index * SECTOR_SIZE + within, found[within], sector.byte);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_other_byte_or_size_differs_and_doubt_admits_only_the_damage() {
        let mut content = Content::zeroes(2);
        content.fill(1..2, 7).unwrap();
        let image = |second| [[0; SECTOR_SIZE], [second; SECTOR_SIZE]].concat();
        content.compare(&image(7)).unwrap();
        assert!(content.compare(&image(7)[..SECTOR_SIZE]).is_err());
        assert!(content.compare(&image(DAMAGE_BYTE)).is_err());

        content.set_in_doubt(1, true);
        content.compare(&image(DAMAGE_BYTE)).unwrap();
        let mut wrong = image(7);
        wrong[1023] = 8;
        assert_eq!(content.compare(&wrong).unwrap_err().to_string(), "byte 1023 is 8, and should be 7");
    }
}
