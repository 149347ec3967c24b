//! Backups and exports, which take several requests on one connection.

use std::time::Duration;

use thane::Error;
use thane_wire::rpc::{
    BackupPart, ExportKeys, ExportPage, RestoreBackup, RestoreStatus, SaveBackup, Service,
    UploadBackup,
};

use super::dispatch::Dispatcher;
use crate::operations::Consistency;
use crate::operations::backup::{Download, Restore, Upload};
use crate::operations::export::Export;

/// How often a client is sent the progress of its restore.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// The transfers that one connection has in progress.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    download: Option<Download>,
    upload: Option<Upload>,
    restore: Option<Restore>,
    export: Option<Export>,
}

impl Dispatcher {
    /// Allocated on first use, because few connections need it.
    fn transfers(&mut self) -> &mut Transfers {
        self.transfers.get_or_insert_default()
    }
}

impl Service<SaveBackup> for Dispatcher {
    async fn call(&mut self, request: SaveBackup) -> Result<BackupPart, Error> {
        let download = match self.transfers().download.take() {
            Some(download) => download,
            None => {
                Box::pin(
                    self.caller
                        .save_backup(Consistency::unless_stale(request.is_stale)),
                )
                .await?
            }
        };
        let (part, rest) = download.next_part().await?;
        self.transfers().download = rest;
        Ok(part)
    }
}

impl Service<UploadBackup> for Dispatcher {
    async fn call(&mut self, request: UploadBackup) -> Result<(), Error> {
        let mut upload = match self
            .transfers()
            .upload
            .take()
            .filter(|upload| upload.size() == request.offset)
        {
            Some(upload) => upload,
            None if request.offset == 0 => self.caller.begin_upload().await?,
            None => {
                return Err(Error::invalid(
                    "this part does not continue the previous part; restart the transfer at offset \
                     0",
                ));
            }
        };
        upload.append(&request.data)?;
        self.transfers().upload = Some(upload);
        Ok(())
    }
}

impl Service<RestoreBackup> for Dispatcher {
    async fn call(&mut self, request: RestoreBackup) -> Result<RestoreStatus, Error> {
        let Transfers {
            upload, restore, ..
        } = self.transfers();
        let mut restore = match (upload.take(), restore.take()) {
            (Some(upload), _) => Box::pin(self.caller.restore_backup(upload, request)).await?,
            (None, Some(restore)) => restore,
            (None, None) => {
                return Err(Error::invalid(
                    "no backup was uploaded; send backup-upload first",
                ));
            }
        };
        let status = restore.status(STATUS_INTERVAL).await?;
        self.transfers().restore = status.report.is_none().then_some(restore);
        Ok(status)
    }
}

impl Service<ExportKeys> for Dispatcher {
    async fn call(&mut self, request: ExportKeys) -> Result<ExportPage, Error> {
        let export = &mut self.transfers.get_or_insert_default().export;
        Box::pin(self.caller.export_page(export, request)).await
    }
}
