//! Names the files from which the disks of an imported instance are filled while its guest runs (Z11).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::fill::SourceFiles;
use model::import_host::{HostPath, path_on_host};
use protocol::agent::TaskOwner;
use protocol::op::ImageSource;
use protocol::{ErrorCode, Failure};

use super::{Library, Worker};
use crate::member::Member;
use crate::{Readers, blocking};

impl Library {
    /// See [`protocol::agent::Call::PinImages`].
    pub(crate) async fn pin_images(
        self: &Arc<Self>,
        member: &Member,
        owner: TaskOwner,
        sources: Vec<Option<ImageSource>>,
    ) -> Result<Box<SourceFiles>, Failure> {
        let (worker, mut paths) = (Worker::new(member, self), Vec::new());
        for source in &sources {
            paths.push(match source {
                Some(source) => Some(self.plain_file(owner, source).await?),
                None => None,
            });
        }
        let hosts = Vec::from_iter(paths.iter().flatten().map(|path| HostPath::parse(path)));
        if hosts.windows(2).any(|pair| pair[0].map(|it| it.connection) != pair[1].map(|it| it.connection)) {
            return Err(refusal("its disks are partly on a host, and partly elsewhere"));
        }
        let mut server = match hosts.first().copied().flatten() {
            Some(host) => Some(worker.server(owner, host).await?),
            None => None,
        };
        if let Some(secret) = server.as_mut().map(|server| server.login.secret_mut()) {
            secret.0 = member.encrypt_for(Readers::Servers, &secret.0)?;
        }
        let pin = |local: String| {
            import_host::source::pin(Path::new(&local), path_on_host(&local).unwrap_or_else(|| local.clone()))
                .map_err(|error| refusal(format!("{local} can't be watched for changes: {error}")))
        };
        let pins = blocking(move || paths.into_iter().map(|path| path.map(pin).transpose()).collect::<Result<_, _>>());
        Ok(Box::new(SourceFiles { server, files: worker.while_unchanged(owner, pins).await? }))
    }

    /// Returns the path of the file that has the disk of an opened image, byte for byte.
    async fn plain_file(&self, owner: TaskOwner, source: &ImageSource) -> Result<String, Failure> {
        let (ImageSource::File { path, .. }, Some(image)) = (source, self.opened(owner, source)) else {
            return Err(Failure::failed(format!("the image {source} was closed meanwhile")));
        };
        let path = PathBuf::from(path);
        let plain = blocking(move || image.plain_file(&path)).await;
        let plain = plain.ok_or_else(|| {
            refusal(format!("the image {source} has to be converted. Only a raw disk or a flat VMDK need not be"))
        })?;
        Ok(plain.display().to_string())
    }
}

fn refusal(why: impl std::fmt::Display) -> Failure {
    let text = format!("The guest can't start at once, because {why}. No instance was created; omit --start-now");
    Failure::refused(ErrorCode::WrongInput, text)
}
