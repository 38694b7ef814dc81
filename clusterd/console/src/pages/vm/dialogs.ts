// The dialogs that take one VM. They are loaded together, when the first is opened.
export { BackupDialog } from "../backups/dialogs";
export { MakeImageDialog } from "../images/create";
export { EditDialog } from "./edit";
export { CloneDialog, DeleteDialog, RenameDialog } from "./lifecycle";
export { MigrateDialog } from "./migrate";
export { MoveDisksDialog, MoveRemoteDialog } from "./move";
export { RebootDialog, ResetDialog, ShutdownDialog, StartDialog, StopDialog } from "./power";
export { AcceptDisksDialog, ForgetDialog, PrepareDialog } from "./recovery";
export { SnapshotDialog } from "./snapshots";
