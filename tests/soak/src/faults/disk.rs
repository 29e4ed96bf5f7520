//! Faults of disks: slow, full, or with a damaged file.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use e2e::{Service, eventually};
use tokio::time::sleep;

use super::inject::{Scene, Told, takeover};
use super::process::gave_up;

/// Time limit until a service ends because its disk is full. It notices that only when it writes, which can take 30 s.
const NOTICES_WITHIN: Duration = Duration::from_secs(60);

/// Slows down all writes. In half of the cases, the instance is also told to stop, because it writes most when it
/// stops.
pub(super) async fn slow(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    let delay = Duration::from_millis(5 + scene.step.variant % 200);
    let disk = &scene.victim.disk;
    let before = disk.hits()?;
    disk.slow(delay)?;
    let leaves = scene.step.variant.is_multiple_of(2);
    let left = if leaves {
        Some(service.terminate().await)
    } else {
        None
    };
    sleep(scene.step.lasts).await;
    disk.heal()?;
    let hits = disk.hits()? - before;
    let log = service.end_of_log();
    if leaves {
        service.restart().await?;
    }
    if let Some(code) = left {
        gave_up(code?, &log)?;
    }
    if hits == 0 {
        return Ok(Told::missed("it wrote nothing meanwhile"));
    }
    let also = if leaves { ", left meanwhile" } else { "" };
    Ok(Told::note(format!("{hits} calls by {delay:?}{also}")))
}

/// Fills the disk. The service must log the reason and end with an error code. When other instances have taken over,
/// the disk gets space again, and the service is restarted.
pub(super) async fn full(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    let disk = &scene.victim.disk;
    let before = disk.hits()?;
    disk.full()?;
    let look = async || {
        let code = service.ended()?;
        code.context("it goes on")
    };
    let ended = eventually("the service ends", NOTICES_WITHIN, look).await;
    let hits = disk.hits()? - before;
    let log = service.end_of_log();
    let at = std::time::Instant::now();
    let taken = match &ended {
        Ok(_) => Some(takeover(scene, at).await),
        Err(_) => None,
    };
    sleep(scene.step.lasts).await;
    disk.heal()?;
    if hits == 0 && ended.is_err() {
        return Ok(Told::missed("it wrote nothing meanwhile"));
    }
    service.restart().await?;
    let code = ended?;
    ensure!(code != 0, "it ended as if all were well\n{log}");
    let says = log.contains("No space left") || log.contains("no space");
    ensure!(says, "it does not say why it ended\n{log}");
    Ok(Told {
        note: format!("{hits} calls refused, exit code {code}"),
        takeover: taken.transpose()?,
        ..Told::default()
    })
}

/// Kills the instance, damages a file of one of its stores, and restarts the instance.
pub(super) async fn corrupt(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    service.kill().await?;
    let stores = scene
        .world
        .app
        .state_dir(&scene.victim.name)
        .join(scene.world.app.id())
        .join(&scene.victim.name)
        .join("stores");
    let done = damage(&stores, scene.step.variant);
    service.restart().await?;
    Ok(match done? {
        Some((file, how)) => Told {
            damaged: Some(file),
            ..Told::note(how)
        },
        None => Told::missed("it has no store yet"),
    })
}

/// Damages a random file in `stores`: cuts it off, changes a byte, or removes it. Returns the file and what was done.
/// Without a file, returns `None`.
fn damage(stores: &Path, variant: u64) -> Result<Option<(PathBuf, String)>> {
    let mut files = Vec::new();
    for store in children(stores)?.into_iter().filter(|path| path.is_dir()) {
        let of_store = children(&store)?.into_iter().filter(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            path.is_file() && !name.starts_with("LOG") && name != "LOCK"
        });
        files.extend(of_store);
    }
    let Some(index) = usize::try_from(variant / 3)?.checked_rem(files.len()) else {
        return Ok(None);
    };
    let file = &files[index];
    let mut bytes = fs::read(file).with_context(|| format!("{}", file.display()))?;
    let how = match variant % 3 {
        0 => {
            fs::remove_file(file)?;
            "removed"
        }
        1 => {
            bytes.truncate(bytes.len() / 2);
            fs::write(file, &bytes)?;
            "cut in half"
        }
        _ => {
            let middle = bytes.len() / 2;
            if let Some(byte) = bytes.get_mut(middle) {
                *byte ^= 0xff;
            }
            fs::write(file, &bytes)?;
            "changed in the middle"
        }
    };
    let shown = file.strip_prefix(stores).unwrap_or(file);
    Ok(Some((file.clone(), format!("{} {how}", shown.display()))))
}

fn children(folder: &Path) -> Result<Vec<PathBuf>> {
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(folder).with_context(|| format!("{}", folder.display()))?;
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    Ok(paths)
}

/// Does `finding` only say that a damaged file is still there? A service notices a wrong checksum when it reads that part
/// of the file, and then restores the store. Until then, the damage of a fault stays.
pub fn is_unread_damage<'a>(finding: &str, mut damaged: impl Iterator<Item = &'a PathBuf>) -> bool {
    finding.contains("checksum mismatch")
        && damaged.any(|file| finding.contains(&*file.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_damage_that_a_fault_has_made_is_expected() {
        let damaged = [PathBuf::from("/i0/stores/2/000099.sst")];
        for (finding, is_expected) in [
            (
                "block checksum mismatch in /i0/stores/2/000099.sst offset 7902",
                true,
            ),
            (
                "block checksum mismatch in /i0/stores/2/000098.sst offset 7902",
                false,
            ),
            ("No such file: /i0/stores/2/000099.sst", false),
        ] {
            assert_eq!(
                is_unread_damage(finding, damaged.iter()),
                is_expected,
                "{finding}"
            );
        }
    }
}
