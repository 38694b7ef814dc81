// Generated from docs/openapi.json by `npm run generate`. Do not edit.
export interface paths {
    "/v1/audit": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists entries of the audit log. */
        get: operations["AuditList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backup-keys": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the stored keys. */
        get: operations["BackupKeyList"];
        put?: never;
        /** Stores a key, so that the cluster can read the backups that it has encrypted. */
        post: operations["BackupKeyAdd"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backup-keys/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Forgets a key that no volume uses. Its backups stay, and can be restored with the key. */
        delete: operations["BackupKeyRemove"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the VM backups on a volume. */
        get: operations["VmBackupList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/{backup}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Deletes one backup, even a damaged one. Files that other backups need stay with those. Needs format level 4. */
        delete: operations["VmBackupDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/{backup}/files": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists a directory in a backup. */
        get: operations["BackupFilesList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/{backup}/files/content": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Downloads a regular file from a backup. Symbolic links are followed within their file system. */
        get: operations["BackupFilesRead"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/{backup}/files/open": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Opens a session, or returns the caller's session for this backup. Repeat the call until the session is ready. */
        post: operations["BackupFilesOpen"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/{backup}/restore": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Creates a VM from a backup, or restores a stopped VM in place. */
        post: operations["VmRestore"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/{backup}/undelete": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Takes a deleted or pruned backup out of the trash. Needs format level 5. */
        post: operations["VmBackupUndelete"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/backups/{backup}/verify": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Reads a backup and checks its lengths and checksums. */
        post: operations["VmBackupVerify"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/balance": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the current load balance and plan, without changing anything. */
        get: operations["BalanceStatus"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/balance/run": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Computes a load balancing plan and queues its migrations. */
        post: operations["BalanceRun"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/balance/run-remote": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Sends VMs with the tag `movable` to remotes that use less of their memory. */
        post: operations["BalanceRemote"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/ca": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Describes the certificate authority (CA). */
        get: operations["CaShow"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/ca/rotate": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Creates a new issuing key and, optionally, a new root. */
        post: operations["CaRotate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns quorum, capacity, work in progress and alerts. */
        get: operations["ClusterStatus"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster-backups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists this node's cluster backups. */
        get: operations["BackupList"];
        put?: never;
        /** Backs up the cluster state on this node. For VM backups, see the Operations service. */
        post: operations["BackupCreate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster-backups/{name}/data": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Reads part of one of this node's cluster backups. */
        get: operations["BackupRead"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster-backups/{name}/verify": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Checks a cluster backup and summarizes its contents. */
        post: operations["BackupVerify"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/capacity": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns how many more VMs of a size fit. */
        get: operations["Capacity"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/cpu-report": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Returns the CPU that VMs get by default, and previews how other hosts would change it. Changes nothing. */
        post: operations["CpuReport"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/plan": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the cluster as the JSON document that `clusterctl plan --from` reads. */
        get: operations["PlanExport"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/resume": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Ends a cluster shutdown, and starts its VMs. */
        post: operations["ClusterResume"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/shutdown": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Begins to stop all VMs in reverse start order. They start again after the hosts have rebooted. */
        post: operations["ClusterShutdown"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/silence": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Suspends mail and webhook notifications for a limited time, or resumes them. */
        post: operations["AlertSilence"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/upgrade": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the cluster's format level, and the version and supported levels of each node. */
        get: operations["UpgradeStatus"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/cluster/upgrade/finalize": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Raises the format level to the highest that all nodes support. Nodes cannot be downgraded afterwards. */
        post: operations["UpgradeFinalize"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/events": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the retained events, oldest first. */
        get: operations["EventList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/events/watch": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Streams past and new events. Resume with `Last-Event-ID`. */
        get: operations["EventWatch"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/ha": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the failure tolerance and the reports of recent failovers. */
        get: operations["HaStatus"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/ha/arm": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Resumes failover. */
        post: operations["HaArm"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/ha/disarm": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Suspends failover for a limited time, and lets VMs run without a quorum. */
        post: operations["HaDisarm"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/ha/simulate": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns what the loss of some nodes would do. Changes nothing. */
        get: operations["HaSimulate"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/images": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the images. */
        get: operations["ImageList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/images/{image}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns an image. */
        get: operations["ImageGet"];
        /** Creates or repairs an image from an ISO, raw or qcow2 file in the request body. */
        put: operations["ImageUpload"];
        post?: never;
        /** Deletes an image. */
        delete: operations["ImageDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/images/{image}/download": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Creates an image from a raw, qcow2 or ISO file that a node downloads. */
        post: operations["ImageDownload"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/images/{image}/from-vm": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Creates an image from a disk of a running or stopped VM, or from one of its snapshots. */
        post: operations["ImageCreate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/images/{image}/move": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Moves an image to another volume. No VM that reads it may be running. */
        post: operations["ImageMove"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/images/{image}/verify": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Reads a whole image and compares it with the checksum from its import. */
        post: operations["ImageVerify"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/join-tokens": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists join tokens, without their secrets. */
        get: operations["JoinTokenList"];
        put?: never;
        /** Creates a single-use join token for one named node. */
        post: operations["NodeAdd"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/join-tokens/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Revokes a join token. */
        delete: operations["JoinTokenRevoke"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/leases": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the storage leases, one for each disk. */
        get: operations["LeaseList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/mail": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the mail settings, without the password. */
        get: operations["MailGet"];
        /** Sets the SMTP server and the recipients of alerts. */
        put: operations["MailSet"];
        post?: never;
        /** Stops sending alerts by mail. */
        delete: operations["MailDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/mail/test": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Sends a test mail with the stored settings, and waits until the server has accepted it. */
        post: operations["MailTest"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/migrations": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists migrations. */
        get: operations["MigrationList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/migrations/{migration}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a migration. */
        get: operations["MigrationGet"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/migrations/{migration}/cancel": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Cancels a migration that has not cut over. The VM stays on its source node. */
        post: operations["MigrationCancel"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/migrations/{migration}/limit": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Changes the bandwidth limit of a queued or active migration. */
        post: operations["MigrationLimit"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/migrations/{migration}/resolve": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Decides an unfinished move without the other cluster. */
        post: operations["MigrationResolve"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/migrations/{migration}/watch": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Sends a migration's state now and after each change, until it has ended. */
        get: operations["MigrationWatch"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/networks": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the VM networks. */
        get: operations["NetworkList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/networks/{network}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a VM network. */
        get: operations["NetworkGet"];
        /** Adds or changes a VM network. */
        put: operations["NetworkSet"];
        post?: never;
        /** Removes a VM network. */
        delete: operations["NetworkDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the nodes. */
        get: operations["NodeList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a node. */
        get: operations["NodeGet"];
        put?: never;
        post?: never;
        /** Removes an empty node from the cluster. */
        delete: operations["NodeRemove"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/checks": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Runs health checks on a node's host. */
        get: operations["NodeCheck"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/confirm-off": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Confirms that a lost node is powered off, so that its VMs on unfenced storage can fail over. */
        post: operations["NodeConfirmOff"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/cordon": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Makes a node refuse further VMs until it is uncordoned. Its VMs keep running. */
        post: operations["NodeCordon"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/drain": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the progress or result of a node's drain. */
        get: operations["NodeDrainStatus"];
        put?: never;
        /** Starts migrating all VMs off a node, and returns the plan. Follow the drain with NodeDrainStatus. */
        post: operations["NodeDrain"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/drain-remote": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Moves a node's VMs to a remote. Follow it with Admin.NodeDrainStatus. */
        post: operations["NodeDrainRemote"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/history": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the resource usage of a node's host. */
        get: operations["NodeHistory"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/labels": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        /** Sets or removes a node's labels. */
        patch: operations["NodeLabel"];
        trace?: never;
    };
    "/v1/nodes/{node}/rename": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Renames a node. Its VMs keep running, and rules, volumes and networks follow it. Needs format level 4. */
        post: operations["NodeRename"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/nodes/{node}/uncordon": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Allows a drained or quarantined node to run VMs again. Also cancels a drain or a removal. */
        post: operations["NodeUncordon"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/operations": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists open and recent operations, migrations and drains, oldest first. */
        get: operations["OperationList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/operations/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns an operation. */
        get: operations["OperationGet"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/operations/{id}/cancel": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Cancels an operation and removes its temporary snapshots and files. */
        post: operations["OperationCancel"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/operations/{id}/wait": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns an operation when it has ended, or as it is after the timeout. */
        get: operations["OperationWait"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/operations/{id}/watch": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Sends an operation now and after each change, until it has ended. */
        get: operations["OperationWatch"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/quotas": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the quotas and their usage. A caller that is limited to tags sees only those tags. */
        get: operations["QuotaList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/quotas/{tag}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Adds or changes a tag's quota. */
        put: operations["QuotaSet"];
        post?: never;
        /** Removes a tag's quota. */
        delete: operations["QuotaDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/remotes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the remotes, with the load that each reports now. */
        get: operations["RemoteList"];
        put?: never;
        /** Issues a pairing token, or pairs with the cluster that issued one. */
        post: operations["RemoteAdd"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/remotes/{remote}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Ends a pairing, or revokes an unused pairing token. */
        delete: operations["RemoteRemove"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/remotes/{remote}/allowance": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Replaces what a remote's VMs may use in this cluster. */
        put: operations["RemoteSet"];
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/remotes/{remote}/volumes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Adds a volume that a remote has shared. */
        post: operations["VolumeAddShared"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/replicas": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the replicated VMs, and the recovery points in this cluster. */
        get: operations["ReplicaList"];
        put?: never;
        /** Starts to replicate VMs to a remote. */
        post: operations["ReplicaCreate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/replicas/delete": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Ends the replication in this cluster. The VM stays, with its points as snapshots; a replica's NICs are disconnected. */
        post: operations["ReplicaDelete"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/replicas/failover": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Makes replicas the primaries and starts them, without asking the remote. */
        post: operations["ReplicaFailover"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/replicas/set": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Changes this cluster's settings of replicated VMs. */
        post: operations["ReplicaSet"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/replicas/switch": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Shuts primaries down, sends their last changes, starts them in the remote, and reverses the direction. */
        post: operations["ReplicaSwitch"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/replicas/test": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Clones a point of each replica as VM-test, with disconnected NICs and the tag `replica-test`. */
        post: operations["ReplicaTest"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/replicas/verify": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Starts to compare all disks of primaries and replicas at once, in either cluster. ReplicaList shows the result. */
        post: operations["ReplicaVerify"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/rules": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the placement rules. */
        get: operations["RuleList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/rules/{rule}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a placement rule. */
        get: operations["RuleGet"];
        /** Adds or changes a placement rule. */
        put: operations["RuleSet"];
        post?: never;
        /** Removes a placement rule. */
        delete: operations["RuleDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/schedules": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the backup schedules with their latest results. */
        get: operations["ScheduleList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/schedules/{schedule}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a backup schedule. */
        get: operations["ScheduleGet"];
        /** Adds or changes a backup schedule. */
        put: operations["ScheduleSet"];
        post?: never;
        /** Removes a backup schedule, and keeps its backups. */
        delete: operations["ScheduleDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/session": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the caller's identity and role. */
        get: operations["SessionGet"];
        put?: never;
        /** Signs a browser in with a password, an access token, a link's code or a handover code, and sets the session cookie. */
        post: operations["SessionCreate"];
        /** Signs a browser out. */
        delete: operations["SessionDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/session/handover": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns what a browser needs to continue its session at another node's address. */
        get: operations["SessionHandover"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/session/methods": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the optional sign-in methods. */
        get: operations["SessionMethods"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/settings": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns all cluster settings. */
        get: operations["SettingsGet"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        /** Changes the given cluster settings, and returns all of them. */
        patch: operations["SettingsSet"];
        trace?: never;
    };
    "/v1/sign-in": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the directory and the OIDC provider, without their secrets. */
        get: operations["SignInSettingsGet"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/sign-in/directory": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Sets the LDAP or Active Directory servers. */
        put: operations["DirectorySet"];
        post?: never;
        /** Removes the directory, and ends its users' sessions. */
        delete: operations["DirectoryDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/sign-in/directory/check": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Tests each directory server, and optionally reports the access that a user would get. */
        post: operations["DirectoryCheck"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/sign-in/oidc": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Sets the OpenID Connect provider. */
        put: operations["OidcSet"];
        post?: never;
        /** Removes the OpenID Connect provider, and ends its users' sessions. */
        delete: operations["OidcDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/snapshot-schedules": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the snapshot schedules with their latest results. */
        get: operations["SnapshotScheduleList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/snapshot-schedules/{schedule}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a snapshot schedule. */
        get: operations["SnapshotScheduleGet"];
        /** Adds or changes a snapshot schedule. */
        put: operations["SnapshotScheduleSet"];
        post?: never;
        /** Removes a snapshot schedule, and keeps its snapshots. */
        delete: operations["SnapshotScheduleDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/teams": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the teams, with their networks, VLANs and volumes. A caller that is limited to tags sees only those tags. */
        get: operations["TeamList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/teams/{tag}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Sets the networks, VLANs and volumes that a team may use. */
        put: operations["TeamSet"];
        post?: never;
        /** Removes a team's lists. */
        delete: operations["TeamDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/tokens": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists access tokens, without their secrets. */
        get: operations["TokenList"];
        put?: never;
        /** Creates an access token. */
        post: operations["TokenCreate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/tokens/{id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Revokes an access token. */
        delete: operations["TokenRevoke"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/trash": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the deleted disks that can still be restored, oldest first. */
        get: operations["TrashList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/trash/empty": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Permanently deletes files in a volume's trash. Needs format level 4. */
        post: operations["TrashEmpty"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/trash/restore": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Recreates a deleted VM from the trash, or turns one file there into a retained file. Needs format level 4. */
        post: operations["TrashRestore"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/trusted-clusters": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the trusted clusters. */
        get: operations["TrustList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/trusted-clusters/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Trusts another cluster's root certificate. */
        put: operations["TrustAdd"];
        post?: never;
        /** Stops trusting a cluster. */
        delete: operations["TrustRemove"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/users": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the local users. */
        get: operations["UserList"];
        put?: never;
        /** Adds a local user. */
        post: operations["UserAdd"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/users/{user}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        post?: never;
        /** Removes a local user, and ends the user's sessions. */
        delete: operations["UserRemove"];
        options?: never;
        head?: never;
        /** Changes a local user, and clears the user's failed sign-ins. A change of access or credentials ends the user's sessions. */
        patch: operations["UserSet"];
        trace?: never;
    };
    "/v1/version": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the version of the node's clusterd. */
        get: operations["Version"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists VMs, or returns one by name. */
        get: operations["VmList"];
        put?: never;
        /** Creates a VM and its disks. */
        post: operations["VmCreate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a VM by its name or UUID. */
        get: operations["VmGet"];
        /** Creates or updates a VM, and grows its disks, atomically. */
        put: operations["VmApply"];
        post?: never;
        /** Deletes a stopped VM. */
        delete: operations["VmDelete"];
        options?: never;
        head?: never;
        /** Changes or renames a VM. */
        patch: operations["VmSet"];
        trace?: never;
    };
    "/v1/vms/{vm}/backups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Backs a VM up to a volume, or prepares a backup that the caller reads with Admin.VmBackup. */
        post: operations["VmBackupCreate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/backups/prune": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Removes the expired backups of a VM. */
        post: operations["VmBackupPrune"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/cancel-revert": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Cancels a revert that has not happened yet. */
        post: operations["SnapshotCancelRevert"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/clone": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Creates a VM with copies of another VM's disks. */
        post: operations["VmClone"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/console": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Connects to a VM's serial console. */
        get: operations["VmConsole"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/disks": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists a VM's disks, with pending changes and without the NVRAM. */
        get: operations["VmDiskList"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/disks/{disk}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a disk by its serial number, such as `disk-0`. */
        get: operations["VmDiskGet"];
        /** Adds, changes or grows a disk. */
        put: operations["VmDiskSet"];
        post?: never;
        /** Detaches a disk, and keeps its file. */
        delete: operations["VmDiskDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/disks/{disk}/resize": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Grows a disk, even while its VM runs. */
        post: operations["VmResize"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/forget": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Removes a stopped or held VM that another cluster has too, and deletes no file. Needs format level 4. */
        post: operations["VmForget"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/history": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a VM's resource usage, on all nodes on which it ran. */
        get: operations["VmHistory"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/load": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a VM's load history, from all nodes on which it ran. */
        get: operations["VmLoad"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/migrate": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Checks and queues a live migration. Follow it with MigrationWatch. */
        post: operations["VmMigrate"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/migrate-remote": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Moves a running or stopped VM to a remote. Follow it with Admin.MigrationWatch. */
        post: operations["VmMigrateRemote"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/move-disks": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Moves the disks and snapshots of a stopped VM. For a running VM, use Admin.VmMigrate. */
        post: operations["VmMoveDisks"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/pause": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Pauses a VM. */
        post: operations["VmPause"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/prepare": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Creates or grows the disk files of a stopped VM, after a failure, an upgrade or a recovery. Needs format level 4. Like VmCreate, VmSet and VmResize, it waits up to 10 seconds; then follow `VmView.preparing`. */
        post: operations["VmPrepare"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/reboot": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Asks a guest to reboot. */
        post: operations["VmReboot"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/reset": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Resets a VM immediately. */
        post: operations["VmReset"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/resume": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Resumes a paused VM. */
        post: operations["VmResume"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/screen": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Carries one VNC connection (RFB, RFC 6143) to a VM's screen. */
        get: operations["VmScreen"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/shutdown": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Asks a guest to shut down, and optionally powers it off after a timeout. */
        post: operations["VmShutdown"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/snapshots/{snapshot}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Takes a snapshot of a VM's disks. */
        put: operations["SnapshotCreate"];
        post?: never;
        /** Deletes a snapshot. */
        delete: operations["SnapshotDelete"];
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/snapshots/{snapshot}/description": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Replaces a snapshot's description. */
        put: operations["SnapshotDescribe"];
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/snapshots/{snapshot}/memory": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Takes a snapshot of a VM's disks and memory. */
        put: operations["SnapshotCreateWithMemory"];
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/snapshots/{snapshot}/resume": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Reverts a stopped VM to a snapshot with memory, from which its next start resumes. */
        post: operations["SnapshotResume"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/snapshots/{snapshot}/revert": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Reverts a stopped VM's disks to a snapshot. */
        post: operations["SnapshotRevert"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/start": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Requests that a VM run, and releases it if it is held. Returns before it is running. */
        post: operations["VmStart"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/stop": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Requests that a VM stop. Returns before it has stopped. */
        post: operations["VmStop"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/vms/{vm}/unlink": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Makes a VM's disks independent of their images. They are filled in place. On shared storage without a fence, and before format level 5, those of a stopped VM are copied instead, and must be on one volume. */
        post: operations["VmUnlink"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the volumes. */
        get: operations["VolumeList"];
        put?: never;
        /** Probes a volume, marks it as this cluster's, tests its fencing and adds it. */
        post: operations["VolumeAdd"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a volume. */
        get: operations["VolumeGet"];
        put?: never;
        post?: never;
        /** Removes a volume that no VM or image uses. Its files are kept. */
        delete: operations["VolumeRemove"];
        options?: never;
        head?: never;
        /** Changes a volume's address, after checking that the volume and its files are there and testing its fence. Its VMs must be stopped. Needs format level 4. */
        patch: operations["VolumeSet"];
        trace?: never;
    };
    "/v1/volumes/{volume}/backup-key": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Selects the key that encrypts new backups on a volume. After a change, each VM's next backup is full. */
        put: operations["BackupKeyUse"];
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}/check": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Repeats a volume's fencing test, and records the fence class if it has changed. */
        post: operations["VolumeCheck"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}/files": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the disk files on a volume, with their owners. */
        get: operations["VolumeFiles"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}/files/leave": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Retains or deletes a file that belongs to no VM. */
        post: operations["VolumeFileLeave"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}/history": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a volume's space, and the I/O of all VMs on it. */
        get: operations["VolumeHistory"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}/purge-backups": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Permanently deletes backups that are in the trash. Needs format level 5. */
        post: operations["VmBackupPurge"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}/share": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Lets a remote add one of this cluster's volumes, or ends that. */
        post: operations["VolumeShare"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/volumes/{volume}/take-over": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Records this cluster as the owner of a lost cluster's VMs on a volume, so that Admin.VolumeFiles lists their definitions. Needs format level 4. */
        post: operations["RemoteTakeOver"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/why": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Explains the state and placement of a VM, node, volume or migration. */
        get: operations["Why"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
}
export type webhooks = Record<string, never>;
export interface components {
    schemas: {
        /** @description A current problem that needs attention. */
        Alert: {
            /** @description A stable name, such as `volume-silent`. */
            kind: string;
            /** @description The first 16 objects that it concerns, such as `vm/db-1`. */
            objects: string[];
            /**
             * Format: date-time
             * @description When the problem began. 0 if that was not recorded.
             */
            since_at: string | null;
            text: string;
        };
        /** @description The resources that a remote's VMs may use. Without a volume, it can send no VM. */
        Allowance: {
            /** @description Host directories with files that a specification may name, such as kernels. */
            directories: string[];
            /** @description The totals of the VMs that it has sent. Unset: no limit. */
            memory_mib: number | null;
            /** @description Networks or bridges; `NAME:VLAN` for a NIC that sets its own VLAN. */
            networks: string[];
            storage_bytes: number | null;
            vcpus: number | null;
            volumes: string[];
        };
        /** @description The resources that a remote's VMs may use. Without a volume, it can send no VM. */
        AllowanceInput: {
            /** @description Host directories with files that a specification may name, such as kernels. */
            directories?: string[];
            /** @description The totals of the VMs that it has sent. Unset: no limit. */
            memory_mib?: number | null;
            /** @description Networks or bridges; `NAME:VLAN` for a NIC that sets its own VLAN. */
            networks?: string[];
            storage_bytes?: number | null;
            vcpus?: number | null;
            volumes?: string[];
        };
        /** @description Reply to Admin.AuditList. */
        AuditListReply: {
            /** @description Selects the entries before these. Empty if there are none. */
            next_page: string;
            /** @description The entries, oldest first. A reply that would be too large has fewer than the limit. */
            records: components["schemas"]["AuditView"][];
        };
        /** @description One entry of the audit log. */
        AuditView: {
            actor: string;
            /** Format: date-time */
            at: string | null;
            /** @description The fields that the request changed. Empty below format level 4. */
            changes: components["schemas"]["FieldChange"][];
            /**
             * Format: int64
             * @description The number of further changed fields, which did not fit.
             */
            changes_omitted: number;
            /**
             * Format: int64
             * @description The number of identical requests that this entry stands for; at least 1. The time is that of the first.
             */
            count: number;
            /** @description Where the request came from. */
            from: string;
            /**
             * Format: int64
             * @description The Raft log entry.
             */
            index: number;
            /** @description `change`, `access` (a sign-in, sign-out, console, download or cluster backup) or `refusal`. */
            kind: string;
            /** @description The API call. */
            method: string;
            /** @description The node that reported a console, a download or a refusal. Empty if the cluster recorded the request itself. */
            node: string;
            object: string;
            /** @description The person who signed in, or the user of the access token. Empty without a token, and below format level 4. */
            person: string;
            /** @description The reason that the caller gave. */
            reason: string;
            /** @description Why the request was refused. Empty if it succeeded. */
            refused: string;
            /** @description The request ID. */
            request: string;
            /** @description The ID of the access token, or of the token that the session was started with. Empty like `person`. */
            token: string;
        };
        /** @description A disk that the client has finished backing up. */
        BackedUpDisk: {
            /** @description The base of an incremental backup. */
            based_on: string | null;
            checksum: string;
            /**
             * Format: int64
             * @description The amount of disk data that was copied.
             */
            copied_bytes: number;
            /**
             * Format: int64
             * @description The disk's number, from 0.
             */
            disk: number;
            /** @description The name of its backup file. */
            file: string;
            /**
             * Format: int64
             * @description That file's length.
             */
            file_bytes: number;
        };
        /** @description The next part of a file. The file is complete when `size_bytes` have arrived. */
        BackupFileChunk: {
            /** @description At most 1 MiB. */
            data: string;
            /** @description The file's name, without its directory. */
            name: string;
            /**
             * Format: int64
             * @description The size of the whole file.
             */
            size_bytes: number;
        };
        /** @description An entry of a directory. */
        BackupFileEntry: {
            /** @description file, directory, link, other or unreadable. */
            kind: string;
            /** Format: date-time */
            modified_at: string | null;
            /** @description Control characters and bytes that are not UTF-8 appear as `%XX`. Paths use the same form. */
            name: string;
            /** Format: int64 */
            size_bytes: number;
        };
        /** @description Reply to BackupFiles.BackupFilesList. */
        BackupFilesListReply: {
            /** @description Up to 500, sorted by name. */
            entries: components["schemas"]["BackupFileEntry"][];
            /** @description The device of the file system. */
            file_system: string;
            next_page: string;
        };
        /** @description A backup that is open for browsing. */
        BackupFilesSession: {
            file_systems: components["schemas"]["GuestFileSystem"][];
            /** @description False while the disposable VM starts. */
            ready: boolean;
            session: string;
        };
        /** @description Reply to BackupKeys.BackupKeyList. */
        BackupKeyListReply: {
            /** @description Oldest first. */
            keys: components["schemas"]["BackupKeyView"][];
        };
        /** @description A stored backup key. */
        BackupKeyView: {
            /** Format: date-time */
            added_at: string | null;
            /** @description 16 hexadecimal digits, derived from the key. It is not secret. */
            id: string;
            /** @description The volumes whose new backups it encrypts. */
            volumes: string[];
        };
        /** @description Reply to Admin.BackupList. */
        BackupListReply: {
            backups: components["schemas"]["BackupView"][];
            /** @description The node that holds these backups. */
            node: string;
        };
        /** @description Reply to Admin.BackupRead. */
        BackupReadReply: {
            /** @description At most 1 MiB. Empty at the end of the backup. */
            data: string;
        };
        /** @description A summary of a cluster backup. */
        BackupVerifyReply: {
            /**
             * Format: int64
             * @description The last Raft log entry that it includes.
             */
            applied_index: number;
            cluster_id: string;
            cluster_name: string;
            /** Format: int64 */
            nodes: number;
            /** Format: int64 */
            vms: number;
            /** Format: int64 */
            volumes: number;
        };
        /** @description A backup of the cluster state. */
        BackupView: {
            /**
             * Format: date-time
             * @description When it was written.
             */
            at: string | null;
            name: string;
            /** @description Why the copy to `backup_volume` failed. Set only by BackupCreate. */
            not_on_volume: string;
            /** Format: int64 */
            size_bytes: number;
            /** @description The volume that received a copy. Set only by BackupCreate. */
            volume: string;
        };
        /** @description The balancer's decision about one VM. */
        BalanceMove: {
            /**
             * Format: int64
             * @description The estimated duration of the migration.
             */
            cost_ms: number;
            from: string;
            /**
             * Format: double
             * @description How much the move lowers the load of the busier node, where 1 is full load.
             */
            gain: number;
            to: string;
            vm: string;
            why: string;
        };
        /** @description The migrations that would even out the load. */
        BalancePlan: {
            /** @description The `balance_auto` setting. */
            automatic: boolean;
            /**
             * Format: double
             * @description The same after the planned migrations.
             */
            imbalance_after: number;
            /**
             * Format: double
             * @description How uneven the nodes' loads are now. 0 is even.
             */
            imbalance_before: number;
            /** @description VMs that were considered and stay where they are. */
            left_alone: components["schemas"]["BalanceMove"][];
            /** @description The `balance_level` setting. */
            level: string;
            moves: components["schemas"]["BalanceMove"][];
            /** @description Whether this request queued the migrations. */
            started: boolean;
            /** @description A summary, for display. */
            verdict: string;
        };
        /**
         * @description The bus that connects a disk to the guest.
         * @enum {string}
         */
        Bus: "virtio" | "scsi" | "sata" | "nvram";
        /** @description Reply to Admin.CaRotate. */
        CaRotateReply: {
            /** @description The root certificate's fingerprint. */
            ca_sha256: string;
            /**
             * Format: int64
             * @description The generation of the new issuing key.
             */
            generation: number;
            /** @description With a new root: its recovery key, which cannot be retrieved again. */
            recovery_key: string;
        };
        /** @description Reply to Admin.CaShow. */
        CaShowReply: {
            /** @description Nodes whose certificate is from an older generation, or unknown. */
            behind: string[];
            /**
             * Format: date-time
             * @description When this node's certificate expires.
             */
            certificate_ends_at: string | null;
            /**
             * Format: int64
             * @description The generation of the key that signed it.
             */
            certificate_generation: number;
            /**
             * Format: int64
             * @description The generation of the issuing key, which signs node certificates.
             */
            generation: number;
            /**
             * Format: date-time
             * @description When the issuing certificate expires. It is renewed automatically.
             */
            issuing_ends_at: string | null;
            /** @description Who created the issuing key. */
            issuing_made_by: string;
            /** @description The trusted roots: one, or two during a root rotation. */
            roots: components["schemas"]["RootView"][];
        };
        /** @description Reply to Admin.Capacity. */
        CapacityReply: {
            /**
             * Format: int64
             * @description The host memory that each such VM counts.
             */
            footprint_mib: number;
            /** @description The latter for each node that accepts VMs. */
            nodes: {
                [key: string]: number;
            };
            /**
             * Format: int64
             * @description How many more fit while the cluster still tolerates the failures that its admission settings name.
             */
            with_reserve: number;
            /**
             * Format: int64
             * @description How many more fit without any reserve.
             */
            without_reserve: number;
        };
        /** @description The state of an RBD pool and its Ceph cluster. An unknown value is empty or 0. */
        CephStatus: {
            /** Format: int64 */
            clean_placement_groups: number;
            /**
             * Format: int64
             * @description The pool's `size` and `min_size`.
             */
            copies: number;
            /** Format: int64 */
            copies_min: number;
            /** @description `HEALTH_OK`, `HEALTH_WARN` or `HEALTH_ERR`. */
            health: string;
            /** @description The failed health checks, in Ceph's words. */
            health_checks: string[];
            /**
             * Format: int64
             * @description The placement groups of all pools, and those that are active and clean.
             */
            placement_groups: number;
            /** Format: int64 */
            recovery_bytes_s: number;
            /** @description The risk that these two settings carry. */
            warning: string;
        };
        /** @description The result of one migration or placement check. */
        Check: {
            detail: string;
            name: string;
            passed: boolean;
        };
        /** @description What a client needs to send or receive an operation's data. */
        ClientTransfer: {
            /** @description The disks that were reported as complete. */
            backed_up: components["schemas"]["BackedUpDisk"][];
            /** @description The trackers that this backup may use, oldest first. */
            earlier_trackers: string[];
            snapshot: string;
            /** @description The change tracker that the next backup will use. */
            tracker: string;
            /** @description For an upload: the disks. */
            uploads: components["schemas"]["UploadedDisk"][];
            /** @description For a backup: the VM's ID, which a rename does not change, and the snapshot to read. For a validation: the ID of the test VM, once it exists. */
            vm_id: string;
        };
        /** @description The data that cloud-init reads at first boot (NoCloud), up to 32 KiB. The VM's operators can read it. */
        CloudInit: {
            /** @description Raise this to make cloud-init run again at the next start, as on a new instance: it then applies changed data, repeats its first-boot steps and replaces the SSH host keys. Default: the current value, or 0. Needs format level 4. */
            generation: number | null;
            /** @description The network configuration, in cloud-init's format. */
            network_config: string;
            /** @description Generates `user_data` and `network_config`, which are stored instead. */
            options: components["schemas"]["CloudInitOptions"] | null;
            /** @description The user data: `#cloud-config` or a script. */
            user_data: string;
        };
        /** @description The data that cloud-init reads at first boot (NoCloud), up to 32 KiB. The VM's operators can read it. */
        CloudInitInput: {
            /** @description Raise this to make cloud-init run again at the next start, as on a new instance: it then applies changed data, repeats its first-boot steps and replaces the SSH host keys. Default: the current value, or 0. Needs format level 4. */
            generation?: number | null;
            /** @description The network configuration, in cloud-init's format. */
            network_config?: string;
            /** @description Generates `user_data` and `network_config`, which are stored instead. */
            options?: components["schemas"]["CloudInitOptionsInput"] | null;
            /** @description The user data: `#cloud-config` or a script. */
            user_data?: string;
        };
        /** @description Common cloud-init settings. */
        CloudInitOptions: {
            /** @description Static addresses of the first NIC, such as `10.0.0.5/24`. Cannot be combined with `network_config`. */
            addresses: string[];
            /** @description The DNS servers. Needs `addresses`. */
            dns: string[];
            /** @description The default gateways. Needs `addresses`. */
            gateways: string[];
            /** @description The user's password: up to 256 bytes of plain text, or a SHA-crypt hash (`$6$…`). Only the hash is stored. Cannot be combined with `user_data`. */
            password: string | null;
            /** @description Public SSH keys, as lines of an `authorized_keys` file. Cannot be combined with `user_data`. */
            ssh_keys: string[];
            /** @description The user that gets the keys and the password. Default: the image's user. */
            user: string;
        };
        /** @description Common cloud-init settings. */
        CloudInitOptionsInput: {
            /** @description Static addresses of the first NIC, such as `10.0.0.5/24`. Cannot be combined with `network_config`. */
            addresses?: string[];
            /** @description The DNS servers. Needs `addresses`. */
            dns?: string[];
            /** @description The default gateways. Needs `addresses`. */
            gateways?: string[];
            /** @description The user's password: up to 256 bytes of plain text, or a SHA-crypt hash (`$6$…`). Only the hash is stored. Cannot be combined with `user_data`. */
            password?: string | null;
            /** @description Public SSH keys, as lines of an `authorized_keys` file. Cannot be combined with `user_data`. */
            ssh_keys?: string[];
            /** @description The user that gets the keys and the password. Default: the image's user. */
            user?: string;
        };
        /** @description The capacity and use of a cluster. */
        ClusterLoad: {
            /** Format: int64 */
            memory_mib: number;
            /**
             * Format: int64
             * @description The nodes that accept VMs.
             */
            nodes: number;
            /**
             * Format: int64
             * @description The free memory that this cluster may use.
             */
            spare_memory_mib: number;
            /** Format: int64 */
            used_memory_mib: number;
            /** Format: int64 */
            used_vcpus: number;
            /**
             * Format: int64
             * @description Includes overcommitment.
             */
            vcpus: number;
            /**
             * Format: int64
             * @description Running VMs.
             */
            vms: number;
        };
        /** @description The share of a cluster's memory that is in use, in thousandths. */
        ClusterShare: {
            /** Format: int64 */
            after_permille: number;
            /** Format: int64 */
            before_permille: number;
            cluster_id: string;
            name: string;
        };
        /** @description Reply to Admin.ClusterStatus. */
        ClusterStatusReply: {
            /** @description Most severe first. */
            alerts: components["schemas"]["Alert"][];
            /**
             * Format: int64
             * @description The last Raft log entry that this node has applied.
             */
            applied_index: number;
            cluster_id: string;
            /**
             * Format: int64
             * @description The last entry that this node knows to be committed.
             */
            commit_index: number;
            /**
             * Format: int64
             * @description The logical CPUs that the nodes offer.
             */
            cpus: number;
            /** @description The Raft leader's name. */
            leader: string;
            /** @description The nodes that replicate the log without a vote. */
            learners: string[];
            /**
             * Format: int64
             * @description The number of active storage leases.
             */
            leases_held: number;
            /**
             * Format: int64
             * @description The memory assigned to VMs.
             */
            memory_committed_mib: number;
            /**
             * Format: int64
             * @description The memory that the nodes offer to VMs.
             */
            memory_mib: number;
            /** Format: int64 */
            migrations_active: number;
            /** Format: int64 */
            migrations_queued: number;
            name: string;
            /** @description The node that answered. */
            node: string;
            /** Format: int64 */
            nodes_all: number;
            /** Format: int64 */
            nodes_up: number;
            /** @description Whether a quorum confirmed this reply. */
            quorum: boolean;
            /** @description Set during a cluster shutdown: the number of VMs that have yet to stop. */
            shutdown_vms_left: number | null;
            /** @description The active silences. */
            silences: components["schemas"]["Silence"][];
            /**
             * Format: int64
             * @description The Raft term.
             */
            term: number;
            /**
             * Format: int64
             * @description The most recently issued fencing token.
             */
            token_last: number;
            /** @description Whether the cluster could keep running all VMs after losing any one node. */
            tolerates_one_loss: boolean;
            /** @description The reason, if it could not. */
            tolerates_why_not: string;
            /**
             * Format: int64
             * @description The vCPUs assigned to VMs.
             */
            vcpus_committed: number;
            /** @description The version of the node that answered. */
            version: string;
            /** Format: int64 */
            vms_all: number;
            /** Format: int64 */
            vms_running: number;
            /** @description The VMs that have data, but no backup from the last eight days on a volume that holds none of their disks. */
            vms_without_backup: number | null;
            /** Format: int64 */
            volumes: number;
            /** @description The nodes that have a Raft vote. */
            voters: string[];
        };
        /** @description The CPU and memory options of a VM that runs on QEMU. 0 means the default. Only `cpu_weight` changes while the VM runs. */
        Compute: {
            /** @description The cores per socket. Default: derived. */
            cores: number | null;
            /** @description The share of a contended host's CPU time for each vCPU, 1 to 10000. Default: 100. */
            cpu_weight: number | null;
            /** @description Puts the memory in the host's static huge pages of this size: 2 or 1024. Default: ordinary pages. */
            huge_page_mib: number | null;
            /** @description The limit up to which raising `memory_mib`, by whole memory blocks, applies while the VM runs. Default: no hot-adding. */
            max_memory_mib: number | null;
            /** @description The limit up to which raising `vcpus` applies while the VM runs. Default: no hot-adding. */
            max_vcpus: number | null;
            /** @description The guest's NUMA nodes, 1 to 8, which share its sockets and memory equally. Default: 1. */
            numa_nodes: number | null;
            /** @description The number of CPU sockets. Sockets × cores × threads must equal `max_vcpus`, or else `vcpus`. Default: derived from `cores`, or else one for each NUMA node. */
            sockets: number | null;
            /** @description The threads per core. Default: 1. */
            threads: number | null;
        };
        /** @description The CPU and memory options of a VM that runs on QEMU. 0 means the default. Only `cpu_weight` changes while the VM runs. */
        ComputeInput: {
            /** @description The cores per socket. Default: derived. */
            cores?: number | null;
            /** @description The share of a contended host's CPU time for each vCPU, 1 to 10000. Default: 100. */
            cpu_weight?: number | null;
            /** @description Puts the memory in the host's static huge pages of this size: 2 or 1024. Default: ordinary pages. */
            huge_page_mib?: number | null;
            /** @description The limit up to which raising `memory_mib`, by whole memory blocks, applies while the VM runs. Default: no hot-adding. */
            max_memory_mib?: number | null;
            /** @description The limit up to which raising `vcpus` applies while the VM runs. Default: no hot-adding. */
            max_vcpus?: number | null;
            /** @description The guest's NUMA nodes, 1 to 8, which share its sockets and memory equally. Default: 1. */
            numa_nodes?: number | null;
            /** @description The number of CPU sockets. Sockets × cores × threads must equal `max_vcpus`, or else `vcpus`. Default: derived from `cores`, or else one for each NUMA node. */
            sockets?: number | null;
            /** @description The threads per core. Default: 1. */
            threads?: number | null;
        };
        /** @description Hosts between which VMs can migrate, and the default CPU of those VMs. */
        CpuGroupView: {
            /** @description Features added to the model. */
            added: string[];
            /** @description The vendor's baseline setting. */
            baseline: string;
            /** @description Features that VMs gain at their next start after the previewed change. */
            gained: string[];
            /** @description The hosts. */
            hosts: components["schemas"]["CpuHostView"][];
            /** @description Whether the hosts use KVM. */
            kvm: boolean;
            /**
             * Format: int64
             * @description The x86-64 level, 1 to 4.
             */
            level: number;
            /** @description Features that VMs lose at their next start after the previewed change. */
            lost: string[];
            /** @description The QEMU model. Empty if no host meets the baseline. */
            model: string;
            /** @description The models that all hosts can provide, best first. */
            models: string[];
            /**
             * Format: int64
             * @description The width of physical addresses. 0: QEMU's default.
             */
            phys_bits: number;
            /** @description The baseline setting that pins this CPU. */
            pin: string;
            /** @description Features removed from the model. */
            removed: string[];
            /** @description `amd` or `intel`. */
            vendor: string;
        };
        /** @description The CPU of one host. */
        CpuHostView: {
            /**
             * Format: int64
             * @description The number of running VMs whose CPU the host cannot provide.
             */
            blocked_vm_count: number;
            /** @description The first 100 of those VMs. */
            blocked_vms: string[];
            /** @description The parts of the baseline that the host lacks. */
            lacks: string[];
            /**
             * Format: int64
             * @description The x86-64 level, 1 to 4.
             */
            level: number;
            /** @description The closest QEMU model. */
            model: string;
            /** @description The node's name, or `new host N`. */
            name: string;
            /** @description Whether the host supports nested virtualization. */
            nested: boolean;
        };
        /**
         * @description The CPU features that a guest sees.
         * @enum {string}
         */
        CpuModel: "common" | "host";
        /** @description Reply to Admin.CpuReport. */
        CpuReportReply: {
            /** @description One group for each CPU vendor and accelerator. Nodes appear from format level 4. */
            groups: components["schemas"]["CpuGroupView"][];
            /** @description Nodes that accept no VMs, because the cluster uses KVM and they do not. */
            nodes_without_kvm: string[];
        };
        /** @description Reply to Accounts.DirectoryCheck. */
        DirectoryCheckReply: {
            servers: components["schemas"]["DirectoryServerCheck"][];
            /** @description Set if the request named a user, and the directory has that user. */
            user: components["schemas"]["DirectoryUser"] | null;
        };
        /** @description The result of testing one directory server. */
        DirectoryServerCheck: {
            /** @description Empty if the server works. */
            problem: string;
            server: string;
        };
        /** @description An LDAP or Active Directory domain. */
        DirectorySettings: {
            /** @description The subtree with the users and groups. Empty: the server's default naming context. */
            base_dn: string;
            /** @description The account that searches the directory. Empty: search anonymously. */
            bind_user: string;
            /** @description The servers' certificate authorities, in PEM. Empty: those of the host. */
            ca_pem: string;
            /** @description Only members of these groups, or of groups nested in them, can sign in. */
            groups: components["schemas"]["GroupAccess"][];
            /** @description `ldaps://HOST[:PORT]`, or `ldap://HOST[:PORT]` for StartTLS. They are tried in order. */
            servers: string[];
            /** @description The attribute with the login name. Empty: `sAMAccountName` in Active Directory, and `uid` elsewhere. */
            user_attribute: string;
        };
        /** @description An LDAP or Active Directory domain. */
        DirectorySettingsInput: {
            /** @description The subtree with the users and groups. Empty: the server's default naming context. */
            base_dn?: string;
            /** @description The account that searches the directory. Empty: search anonymously. */
            bind_user?: string;
            /** @description The servers' certificate authorities, in PEM. Empty: those of the host. */
            ca_pem?: string;
            /** @description Only members of these groups, or of groups nested in them, can sign in. */
            groups?: components["schemas"]["GroupAccessInput"][];
            /** @description `ldaps://HOST[:PORT]`, or `ldap://HOST[:PORT]` for StartTLS. They are tried in order. */
            servers?: string[];
            /** @description The attribute with the login name. Empty: `sAMAccountName` in Active Directory, and `uid` elsewhere. */
            user_attribute?: string;
        };
        /** @description A user of the directory. */
        DirectoryUser: {
            /** @description Whether the account is disabled or has expired. */
            disabled: boolean;
            dn: string;
            /** @description The configured groups that the user belongs to. */
            groups: string[];
            /** @description Why even the right password is refused, such as its expiry. Empty if no reason is known. */
            problem: string;
            /** @description Empty if the user cannot sign in. */
            role: string;
            tags: string[];
        };
        /** @description The virtual hardware of a VM that runs on QEMU. */
        DiskBoot: {
            /** @description Apply `on_crash` when a running guest agent stops answering for this long: 30 to 3600, or 0 for never. Default: never. Needs format level 4. */
            agent_timeout_s: number | null;
            /** @description Tries to boot from CD before the disks. */
            cdrom_first: boolean;
            /** @description The names of the ISO images in its two CD drives. */
            cdroms: string[];
            /** @description Data for the guest's cloud-init. Default: no data source. */
            cloud_init: components["schemas"]["CloudInit"] | null;
            /** @description The CPU topology, memory layout, limits for hot-adding and CPU weight. Needs format level 4. */
            compute: components["schemas"]["Compute"] | null;
            /** @description A QEMU CPU model, such as `EPYC-Rome-v2`. Default: chosen according to `cpu_model`. */
            cpu: string | null;
            /** @description CPU features to add or remove, such as `+pcid,-avx512f`. Default: none. Needs format level 4. */
            cpu_flags: string | null;
            /** @description The firmware type. */
            firmware: components["schemas"]["Firmware"];
            /** @description The name of an image with custom firmware. Default: the node's firmware. */
            firmware_image: string | null;
            /** @description The size of the UEFI flash. Default: the VM's current one, or for a blank NVRAM the size that most nodes have. */
            flash_kib: number | null;
            /** @description How long a snapshot waits for the guest agent to freeze file systems: 1 to 300. Default: 90. */
            freeze_timeout_s: number | null;
            /** @description The virtual hardware revision, 1 to 5. Default: the VM's current one, or for a new VM the newest that the cluster's format level allows. Below level 3, it is always 1 and is not reported. */
            hardware_revision: number | null;
            /** @description Sets the real-time clock to the host's local time instead of UTC. */
            local_time: boolean;
            /** @description QEMU's versioned machine type, such as `pc-q35-10.0`. Default: the VM's current one, or for a new VM the newest that all its nodes support. */
            machine_type: string | null;
            /** @description Whether the guest can run VMs of its own. Default: false. Needs format level 4. */
            nested: boolean | null;
            /** @description Boots from the NICs (PXE): `first` before the disks and CDs, `last` after them, or `off`. Default: `off`. Needs format level 4. */
            network_boot: string | null;
            /** @description The guest operating system. It selects Windows-specific hardware, and the profile for `os_defaults`. */
            os: components["schemas"]["Os"];
            /** @description How long a stop waits for the guest before powering it off: 1 to 3600. Default: 300. */
            shutdown_timeout_s: number | null;
            /** @description The system serial number in the SMBIOS tables: up to 255 printable ASCII characters. Default: none. Needs format level 3. */
            smbios_serial: string | null;
            /** @description Adds a TPM 2.0 device. */
            tpm: boolean;
            /** @description Adds a vsock device, whose address is the VM's ID. */
            vsock: boolean;
        };
        /** @description The virtual hardware of a VM that runs on QEMU. */
        DiskBootInput: {
            /** @description Apply `on_crash` when a running guest agent stops answering for this long: 30 to 3600, or 0 for never. Default: never. Needs format level 4. */
            agent_timeout_s?: number | null;
            /** @description Tries to boot from CD before the disks. */
            cdrom_first?: boolean;
            /** @description The names of the ISO images in its two CD drives. */
            cdroms?: string[];
            /** @description Data for the guest's cloud-init. Default: no data source. */
            cloud_init?: components["schemas"]["CloudInitInput"] | null;
            /** @description The CPU topology, memory layout, limits for hot-adding and CPU weight. Needs format level 4. */
            compute?: components["schemas"]["ComputeInput"] | null;
            /** @description A QEMU CPU model, such as `EPYC-Rome-v2`. Default: chosen according to `cpu_model`. */
            cpu?: string | null;
            /** @description CPU features to add or remove, such as `+pcid,-avx512f`. Default: none. Needs format level 4. */
            cpu_flags?: string | null;
            /** @description The firmware type. */
            firmware?: components["schemas"]["Firmware"];
            /** @description The name of an image with custom firmware. Default: the node's firmware. */
            firmware_image?: string | null;
            /** @description The size of the UEFI flash. Default: the VM's current one, or for a blank NVRAM the size that most nodes have. */
            flash_kib?: number | null;
            /** @description How long a snapshot waits for the guest agent to freeze file systems: 1 to 300. Default: 90. */
            freeze_timeout_s?: number | null;
            /** @description The virtual hardware revision, 1 to 5. Default: the VM's current one, or for a new VM the newest that the cluster's format level allows. Below level 3, it is always 1 and is not reported. */
            hardware_revision?: number | null;
            /** @description Sets the real-time clock to the host's local time instead of UTC. */
            local_time?: boolean;
            /** @description QEMU's versioned machine type, such as `pc-q35-10.0`. Default: the VM's current one, or for a new VM the newest that all its nodes support. */
            machine_type?: string | null;
            /** @description Whether the guest can run VMs of its own. Default: false. Needs format level 4. */
            nested?: boolean | null;
            /** @description Boots from the NICs (PXE): `first` before the disks and CDs, `last` after them, or `off`. Default: `off`. Needs format level 4. */
            network_boot?: string | null;
            /** @description The guest operating system. It selects Windows-specific hardware, and the profile for `os_defaults`. */
            os?: components["schemas"]["Os"];
            /** @description How long a stop waits for the guest before powering it off: 1 to 3600. Default: 300. */
            shutdown_timeout_s?: number | null;
            /** @description The system serial number in the SMBIOS tables: up to 255 printable ASCII characters. Default: none. Needs format level 3. */
            smbios_serial?: string | null;
            /** @description Adds a TPM 2.0 device. */
            tpm?: boolean;
            /** @description Adds a vsock device, whose address is the VM's ID. */
            vsock?: boolean;
        };
        /** @description The progress of a storage migration. */
        DiskCopyView: {
            /**
             * Format: int64
             * @description The total time for which the copy has delayed the guest's writes.
             */
            held_back_us: number;
            /** Format: int64 */
            left_bytes: number;
            /** @description Whether the copy has caught up, so that new writes reach the destination promptly. */
            mirrored: boolean;
            /** Format: int64 */
            rate_bytes_s: number;
            /** Format: int64 */
            total_bytes: number;
        };
        /** @description A disk that becomes larger. */
        DiskGrowth: {
            /** Format: int64 */
            from_bytes: number;
            path: string;
            /** Format: int64 */
            to_bytes: number;
        };
        /** @description The highest rates at which a guest may use a disk. Unset or 0 means unlimited. A total cannot be combined with the separate limits of the same unit. */
        DiskLimits: {
            /** @description Bytes read and written per second: 100000 or more. */
            bytes_s: number | null;
            /** @description Reads and writes per second: 10 or more. */
            iops: number | null;
            /** @description Bytes read per second. */
            read_bytes_s: number | null;
            /** @description Reads per second. */
            read_iops: number | null;
            /** @description Bytes written per second. */
            write_bytes_s: number | null;
            /** @description Writes per second. */
            write_iops: number | null;
        };
        /** @description The highest rates at which a guest may use a disk. Unset or 0 means unlimited. A total cannot be combined with the separate limits of the same unit. */
        DiskLimitsInput: {
            /** @description Bytes read and written per second: 100000 or more. */
            bytes_s?: number | null;
            /** @description Reads and writes per second: 10 or more. */
            iops?: number | null;
            /** @description Bytes read per second. */
            read_bytes_s?: number | null;
            /** @description Reads per second. */
            read_iops?: number | null;
            /** @description Bytes written per second. */
            write_bytes_s?: number | null;
            /** @description Writes per second. */
            write_iops?: number | null;
        };
        /** @description A disk of a VM. */
        DiskSpec: {
            /** @description The bus that connects it to the guest. */
            bus: components["schemas"]["Bus"];
            /** @description Uses a file that already exists, such as a retained one. Cannot be combined with `image`. */
            existing: boolean;
            /** @description The initial contents: the name of an image, or the absolute path of a raw or qcow2 file on the nodes. Default: blank. */
            image: string;
            /** @description Limits a QEMU guest's I/O. Needs format level 4. */
            limits: components["schemas"]["DiskLimits"] | null;
            /** @description Makes a new disk of a QEMU guest keep sharing `image`, which then cannot be deleted. Otherwise the disk is filled in the background. Ignored for a disk that exists. Needs format level 4. */
            linked: boolean | null;
            /** @description The file's name on the volume. Default: the cluster chooses one for a new disk. */
            path: string;
            /** @description Prevents a QEMU guest from writing to the disk. Not available on `sata`. Needs format level 3. */
            read_only: boolean | null;
            /** @description The serial number that a QEMU guest sees: up to 20 letters, digits, spaces, `-`, `_`, `.` or `+`, or 36 on `scsi`. Default, or if empty: `disk-SLOT`. Needs format level 3. */
            serial: string | null;
            /**
             * Format: int64
             * @description The size: a multiple of 512 bytes, from 64 KiB to 64 TiB. Required, except for a device or an existing file.
             */
            size_bytes: number;
            /** @description Determines its address on its bus and its default serial number on QEMU. Default: the disk's current slot, or the lowest free one. Needs format level 3. */
            slot: number | null;
            /** @description The name of the volume that holds the disk. Required. */
            volume: string;
        };
        /** @description A disk of a VM. */
        DiskSpecInput: {
            /** @description The bus that connects it to the guest. */
            bus?: components["schemas"]["Bus"];
            /** @description Uses a file that already exists, such as a retained one. Cannot be combined with `image`. */
            existing?: boolean;
            /** @description The initial contents: the name of an image, or the absolute path of a raw or qcow2 file on the nodes. Default: blank. */
            image?: string;
            /** @description Limits a QEMU guest's I/O. Needs format level 4. */
            limits?: components["schemas"]["DiskLimitsInput"] | null;
            /** @description Makes a new disk of a QEMU guest keep sharing `image`, which then cannot be deleted. Otherwise the disk is filled in the background. Ignored for a disk that exists. Needs format level 4. */
            linked?: boolean | null;
            /** @description The file's name on the volume. Default: the cluster chooses one for a new disk. */
            path?: string;
            /** @description Prevents a QEMU guest from writing to the disk. Not available on `sata`. Needs format level 3. */
            read_only?: boolean | null;
            /** @description The serial number that a QEMU guest sees: up to 20 letters, digits, spaces, `-`, `_`, `.` or `+`, or 36 on `scsi`. Default, or if empty: `disk-SLOT`. Needs format level 3. */
            serial?: string | null;
            /**
             * Format: int64
             * @description The size: a multiple of 512 bytes, from 64 KiB to 64 TiB. Required, except for a device or an existing file.
             */
            size_bytes?: number;
            /** @description Determines its address on its bus and its default serial number on QEMU. Default: the disk's current slot, or the lowest free one. Needs format level 3. */
            slot?: number | null;
            /** @description The name of the volume that holds the disk. Required. */
            volume?: string;
        };
        /** @description The reply to a change that returns no object. */
        Done: {
            /**
             * Format: int64
             * @description The index in the Raft log at which the change had been applied.
             */
            log_index: number;
        };
        /** @description The plan for one VM in a drain or failback. */
        DrainMove: {
            /** @description `live` (live migration), `shutdown` (it restarts on `to`, or stays off if that is empty), `later` (it cannot move yet) or `none` (it cannot move). */
            how: string;
            /**
             * Format: int64
             * @description The downtime target that applies to the migration. It is not an estimate.
             */
            predicted_blackout_ms: number;
            /**
             * Format: int64
             * @description The estimated duration of the migration.
             */
            predicted_ms: number;
            /** @description The destination node. */
            to: string;
            vm: string;
            /** @description Why this destination was chosen, or why the VM cannot move. */
            why: string;
        };
        /** @description The migrations that would empty a node. */
        DrainPlan: {
            /**
             * Format: int64
             * @description The number of VMs that must stay.
             */
            cannot_move: number;
            /** @description VMs of other nodes that migrate first, to make room. */
            making_room: components["schemas"]["DrainMove"][];
            moves: components["schemas"]["DrainMove"][];
            node: string;
            /** @description The plans of the request's `other_nodes`. */
            others: components["schemas"]["DrainPlan"][];
            /** @description Why the node should not be powered off once it is drained. Empty if that is safe. */
            power_off: string;
            /** @description The basis of the estimates, for display. */
            predicted_from: string;
            /** Format: int64 */
            predicted_max_ms: number;
            /**
             * Format: int64
             * @description The likely range of the duration.
             */
            predicted_min_ms: number;
            /**
             * Format: int64
             * @description The estimated duration of the drain.
             */
            predicted_ms: number;
            /** @description Whether this request started the drain. */
            started: boolean;
            /** @description The storage's part of `power_off`. Only a dry run asks the storage. Its warnings are in `warnings`. */
            storage: components["schemas"]["DrainStorage"] | null;
            /** @description Problems with the destinations' bridges, and migration options that cannot be honored. */
            warnings: string[];
        };
        /**
         * @description The state of a node's drain.
         * @enum {string}
         */
        DrainState: "not-draining" | "draining" | "drained" | "incomplete";
        /** @description The progress or result of a drain. */
        DrainStatus: {
            /** Format: int64 */
            elapsed_ms: number;
            /**
             * Format: int64
             * @description How many of them have left the node.
             */
            gone: number;
            /**
             * Format: int64
             * @description The longest downtime of the drain's migrations.
             */
            longest_blackout_us: number;
            /**
             * Format: int64
             * @description The number of VMs that the drain covers.
             */
            machines: number;
            /** @description The migrations in progress. */
            moving: components["schemas"]["MigrationView"][];
            node: string;
            /** @description Why the node should not be powered off, or not on its own. Empty if that is safe. */
            power_off: string;
            /** @description After an uncordon with failback: the VMs that have yet to return. */
            returning: string[];
            /**
             * Format: int64
             * @description How many of the VMs that have left were shut down instead of migrated.
             */
            shut_down: number;
            state: components["schemas"]["DrainState"];
            /** @description The storage's part of `power_off`. Once the drain has ended, each call asks the storage again. */
            storage: components["schemas"]["DrainStorage"] | null;
            /** @description Stopped VMs with disks that only this node can access. A drain does not move them. */
            stranded: string[];
            /** @description The VMs that cannot move. */
            stuck: components["schemas"]["DrainMove"][];
            /** @description The VMs that are waiting to migrate, or still fetch memory from the node. */
            waiting: string[];
            /** @description What the drain waits for, other than the migrations in progress. */
            waits: components["schemas"]["DrainWait"][];
        };
        /** @description Whether the storage that a node's host serves can spare the host. */
        DrainStorage: {
            /** @description Whether the problem lasts until VMs are stopped or moved, or another node is uncordoned. */
            needs_action: boolean;
            /** @description Why the host must stay on. Empty if the storage can spare it. */
            problem: string;
            /** @description The progress of Ceph's recovery. Empty once the host's daemons are up and no copy is missing. */
            recovery: string;
            /** @description The precautions that Baton cannot take. */
            warnings: string[];
        };
        /** @description Something that keeps a drain from ending. */
        DrainWait: {
            /**
             * Format: int64
             * @description The time until the drain stops waiting and is incomplete. 0 while migrations make progress.
             */
            left_ms: number;
            /** @description The VM, or the migration if its VM has left for another cluster. */
            subject: string;
            why: string;
        };
        Error: {
            error: {
                /** @description A stable code, which `clusterctl explain` describes. */
                code: string;
                /** @description The cause and the next step. */
                message: string;
            };
        };
        /** @description Something that happened in the cluster. */
        EventView: {
            /** @description The user or component that caused it. */
            actor: string;
            /** Format: date-time */
            at: string | null;
            detail: string;
            /**
             * Format: int64
             * @description The Raft log entry that produced it.
             */
            index: number;
            /** @description The facts on which that decision was based. */
            inputs: {
                [key: string]: string;
            };
            /** @description Its type, a stable name. */
            kind: string;
            /** @description The objects that it concerns, such as `vm/db-1`. */
            objects: string[];
            /** @description For an automatic decision: the rule that was applied. */
            rule: string;
            /**
             * Format: int64
             * @description Its position among that entry's events.
             */
            sequence: number;
            /** @description info, warn or error. */
            severity: string;
        };
        /** @description What became of the VMs of a node that was lost or rebooted. */
        FailoverView: {
            /** Format: date-time */
            at: string | null;
            /** @description `lost` or `rebooted`. */
            cause: string;
            /** @description Whether VMs are still restarting. */
            in_progress: boolean;
            node: string;
            /** @description The outcome in one line. */
            summary: string;
            vms: components["schemas"]["VmOutcome"][];
        };
        /** @description A virtual Fibre Channel adapter (NPIV). Its two port names alternate at each live migration, so both must be zoned. */
        FcAdapter: {
            /** @description The fabric, as the nodes' configurations name it. Required. */
            fabric: string;
            /** @description The node name, as 16 hexadecimal digits with optional colons. Default: the current one in this fabric, or a random one. */
            wwnn: string;
            /** @description The port name of set A, with the same format and default. */
            wwpn_a: string;
            /** @description The port name of set B, with the same format and default. */
            wwpn_b: string;
        };
        /** @description A virtual Fibre Channel adapter (NPIV). Its two port names alternate at each live migration, so both must be zoned. */
        FcAdapterInput: {
            /** @description The fabric, as the nodes' configurations name it. Required. */
            fabric?: string;
            /** @description The node name, as 16 hexadecimal digits with optional colons. Default: the current one in this fabric, or a random one. */
            wwnn?: string;
            /** @description The port name of set A, with the same format and default. */
            wwpn_a?: string;
            /** @description The port name of set B, with the same format and default. */
            wwpn_b?: string;
        };
        /** @description A field that a request changed. An empty value was unset or had its default, and a secret is `(hidden)`. */
        FieldChange: {
            /** @description The field's path, such as `memory_mib` or `disks.0.size_bytes`. */
            field: string;
            /** @description The value after the request. */
            new: string;
            /** @description The value before the request. */
            old: string;
        };
        /**
         * @description The use of a file on a volume.
         * @enum {string}
         */
        FileState: "unknown" | "disk" | "kept" | "deleting" | "image" | "temporary" | "trashed";
        /** @description The result of one host check. */
        Finding: {
            detail: string;
            name: string;
            state: components["schemas"]["FindingState"];
            /** @description How to fix the problem. Empty if there is nothing to do. */
            try: string;
        };
        /**
         * @description The outcome of a host check.
         * @enum {string}
         */
        FindingState: "unknown" | "ok" | "warning" | "failed";
        /**
         * @description The firmware of a QEMU guest.
         * @enum {string}
         */
        Firmware: "bios" | "uefi" | "uefi-secure";
        /** @description The access of a group's members. A person gets the highest role of their groups, for the tags of the groups with that role. */
        GroupAccess: {
            /** @description The group's name, or in a directory also its distinguished name. */
            group: string;
            /** @description viewer, operator or admin. */
            role: string;
            /** @description If not empty, the members can access only VMs with one of these tags. */
            tags: string[];
        };
        /** @description The access of a group's members. A person gets the highest role of their groups, for the tags of the groups with that role. */
        GroupAccessInput: {
            /** @description The group's name, or in a directory also its distinguished name. */
            group?: string;
            /** @description viewer, operator or admin. */
            role?: string;
            /** @description If not empty, the members can access only VMs with one of these tags. */
            tags?: string[];
        };
        /** @description A file system on a backup's disks. */
        GuestFileSystem: {
            /** @description Such as `/dev/sda1` or `/dev/vg/root`. The first disk is `/dev/sda`, whatever the guest calls it. */
            device: string;
            /** @description Such as ext4, xfs or ntfs; `unknown` if the device has no recognizable file system. */
            format: string;
            label: string;
            /** Format: int64 */
            size_bytes: number;
        };
        /** @description The counters of the self-checking test guest. */
        GuestView: {
            /** Format: int64 */
            disk_checks: number;
            /** @description A description of the failure, if any. */
            error: string;
            /**
             * Format: int64
             * @description The number of failed checks.
             */
            errors: number;
            /**
             * Format: int64
             * @description The sequence number of the last block that it flushed.
             */
            flushed: number;
            /**
             * Format: int64
             * @description The highest valid sequence number that it found on its disk at boot.
             */
            found_at_boot: number;
            /**
             * Format: int64
             * @description The longest interval between two steps.
             */
            longest_gap_us: number;
            /** Format: int64 */
            memory_checks: number;
            /**
             * Format: int64
             * @description Iterations of its main loop.
             */
            steps: number;
        };
        /** @description Reply to Admin.HaSimulate. */
        HaSimulateReply: {
            nodes: string[];
            /** @description Why the quorum would be lost. Empty if it remains. */
            quorum_lost: string;
            /** @description Why the storage that the nodes serve would not tolerate the loss. Empty if it would. */
            storage_problem: string;
            /** @description Whether the quorum and the storage remain, and every VM with failover restarts. */
            tolerated: boolean;
            vms: components["schemas"]["VmOutcome"][];
        };
        /** @description Reply to Admin.HaStatus. */
        HaStatusReply: {
            admission_domain: boolean;
            /** Format: int64 */
            admission_nodes: number;
            /** @description The admission settings. */
            admission_policy: string;
            /** @description False while failover is disarmed. */
            armed: boolean;
            /** @description Newest first. */
            failovers: components["schemas"]["FailoverView"][];
            one_loss_why_not: string;
            /** @description For each node, the part of its memory for VMs that is reserved for Ceph's OSDs. */
            osd_reserve_mib: {
                [key: string]: number;
            };
            /** @description The running VMs that pause when their node loses the quorum. Empty without storage leases, when all of them do. */
            pausing: components["schemas"]["PausingVm"][];
            /** @description Nodes that have not yet followed the last disarming or arming. */
            pending_nodes: string[];
            /**
             * Format: date-time
             * @description When it arms itself again. 0 while it is armed.
             */
            rearms_at: string | null;
            reserve_why_not: string;
            /** @description Whether VMs on fenced storage keep running without a quorum. Always true from format level 6. */
            storage_leases: boolean;
            /** @description Whether every VM would restart after the loss of any one node, and otherwise a counter-example. */
            tolerates_one_loss: boolean;
            /** @description The same for the failures that the admission settings name. */
            tolerates_reserve: boolean;
        };
        /**
         * @description The convergence policy: what a migration does if the guest writes memory faster than it can be copied.
         * @enum {string}
         */
        HotGuest: "usual" | "slow" | "leave" | "stop" | "post-copy";
        /** @description A host's static huge pages of one size. */
        HugePagePool: {
            /**
             * Format: int64
             * @description The part that is assigned to VMs.
             */
            committed_mib: number;
            /**
             * Format: int64
             * @description The size of a page.
             */
            page_mib: number;
            /**
             * Format: int64
             * @description The size of the pool.
             */
            total_mib: number;
        };
        /** @description A disk that still depends on an image. */
        ImageDisk: {
            /**
             * Format: int64
             * @description The disk's position in the VM's specification, from 0.
             */
            disk: number;
            /** @description The image's name, or the path of a file on the nodes. */
            image: string;
            /** @description `copying`: the whole image must be copied before the VM can start. `filling`: the rest of the image is copied while the VM runs. `linked`: the disk keeps sharing the image. */
            state: string;
        };
        /** @description The disks of a VM that still depend on an image. */
        ImageDisks: {
            disks: components["schemas"]["ImageDisk"][];
            /**
             * Format: int64
             * @description The progress of that operation.
             */
            done_bytes: number;
            /** @description The operation that fills them. Empty if there is none. */
            operation: string;
            /** Format: int64 */
            total_bytes: number;
        };
        /**
         * @description The type of an image.
         * @enum {string}
         */
        ImageKind: "disk" | "iso" | "firmware";
        /** @description Reply to Admin.ImageList. */
        ImageListReply: {
            images: components["schemas"]["ImageView"][];
        };
        /** @description The progress of an upload or verification. */
        ImageProgress: {
            /**
             * Format: int64
             * @description The disk bytes covered so far.
             */
            bytes: number;
            /** @description Set in the last message. */
            image: components["schemas"]["ImageView"] | null;
        };
        /** @description A disk, ISO or firmware image on a volume. */
        ImageView: {
            /**
             * Format: date-time
             * @description When it was imported.
             */
            at: string | null;
            /** @description `missing` or `damaged`, if the image must be imported again. */
            fault: string;
            kind: components["schemas"]["ImageKind"];
            name: string;
            /** @description Its file on the volume. */
            path: string;
            /** @description The SHA-256 of its non-zero 64 KiB blocks, each preceded by its number. Empty during the import. */
            sha256: string;
            /** Format: int64 */
            size_bytes: number;
            volume: string;
        };
        /** @description Reply to Admin.JoinTokenList. */
        JoinTokenListReply: {
            tokens: components["schemas"]["JoinTokenView"][];
        };
        /**
         * @description The state of a join token.
         * @enum {string}
         */
        JoinTokenState: "waiting" | "used" | "expired";
        /** @description A join token, without its secret. */
        JoinTokenView: {
            /** Format: date-time */
            expires_at: string | null;
            id: string;
            /** @description Who created it. */
            made_by: string;
            /** @description The node that it admits. */
            node: string;
            /** @description That node's role. */
            role: string;
            state: components["schemas"]["JoinTokenState"];
        };
        /** @description Reply to Admin.LeaseList. */
        LeaseListReply: {
            leases: components["schemas"]["LeaseView"][];
            next_page: string;
        };
        /**
         * @description The state of a storage lease.
         * @enum {string}
         */
        LeaseState: "unowned" | "held" | "frozen";
        /** @description A disk and its storage lease. */
        LeaseView: {
            /**
             * Format: int64
             * @description The time left of the holder's node lease. -1 if unknown.
             */
            expires_in_ms: number;
            /**
             * Format: int64
             * @description The requested size in bytes, while a resize is pending. Otherwise 0.
             */
            grows_to: number;
            /** @description The node that owns the VM. */
            holder: string;
            /** @description The image that the disk was created from. Empty for a blank disk. Unset if that is not known, as for a disk that was restored, attached, or created below format level 4. */
            image: string | null;
            /** @description The file on the volume or, if it starts with `/`, the volume's block device. */
            path: string;
            /** Format: int64 */
            size_bytes: number;
            state: components["schemas"]["LeaseState"];
            /**
             * Format: int64
             * @description The fencing token.
             */
            token: number;
            vm: string;
            volume: string;
        };
        /** @description A node's link to one cluster network. */
        LinkView: {
            /** @description Whether it carries cluster traffic now. */
            active: boolean;
            /** @description The node's address on that network, as host:port. */
            address: string;
            /** @description A subnet of the setting `cluster_networks`, `default`, `migration` or `storage`. */
            network: string;
            /** @description `up`, `partial` (it reaches only some nodes), `unstable` (it has failed repeatedly), `down` or `unknown`. */
            state: string;
        };
        /** @description A directly booted kernel. Its files must exist at the same paths on every node. */
        LinuxBoot: {
            /** @description The kernel command line, up to 1,536 bytes. */
            cmdline: string;
            /** @description The path of the initramfs. */
            initrd: string | null;
            /** @description The path of the kernel (ELF vmlinux or bzImage). Required. */
            kernel: string;
        };
        /** @description A directly booted kernel. Its files must exist at the same paths on every node. */
        LinuxBootInput: {
            /** @description The kernel command line, up to 1,536 bytes. */
            cmdline?: string;
            /** @description The path of the initramfs. */
            initrd?: string | null;
            /** @description The path of the kernel (ELF vmlinux or bzImage). Required. */
            kernel?: string;
        };
        /** @description A VM's average resource usage during one interval. */
        LoadSample: {
            /**
             * Format: date-time
             * @description The end of the interval.
             */
            at: string | null;
            /**
             * Format: double
             * @description CPU use: the time for which the VM ran, where 1 is all of its vCPUs.
             */
            cpu_load: number;
            /** Format: int64 */
            disk_read_bytes_s: number;
            /** Format: int64 */
            disk_written_bytes_s: number;
            /**
             * Format: int64
             * @description Resident memory.
             */
            memory_bytes: number;
            /** Format: int64 */
            network_received_bytes_s: number;
            /** Format: int64 */
            network_sent_bytes_s: number;
            /** @description The node that ran the VM. */
            node: string;
        };
        /** @description The SMTP server and the recipients of alerts. */
        MailSettings: {
            /** @description The CA certificates that verify the server, in PEM. Empty: those of the nodes' operating system. */
            ca_pem: string;
            /** @description The server's DNS name or IP address. */
            host: string;
            /**
             * Format: int64
             * @description 0: 587 for starttls, 465 for tls, and 25 for none.
             */
            port: number;
            /** @description 1 to 32 addresses. */
            recipients: string[];
            /** @description starttls, tls or none. Empty: starttls. */
            security: string;
            /** @description The sender's address, optionally with a name: `Baton <baton@example.com>`. */
            sender: string;
            /** @description The account on the server. Empty: no authentication. */
            user: string;
        };
        /** @description The SMTP server and the recipients of alerts. */
        MailSettingsInput: {
            /** @description The CA certificates that verify the server, in PEM. Empty: those of the nodes' operating system. */
            ca_pem?: string;
            /** @description The server's DNS name or IP address. */
            host?: string;
            /**
             * Format: int64
             * @description 0: 587 for starttls, 465 for tls, and 25 for none.
             */
            port?: number;
            /** @description 1 to 32 addresses. */
            recipients?: string[];
            /** @description starttls, tls or none. Empty: starttls. */
            security?: string;
            /** @description The sender's address, optionally with a name: `Baton <baton@example.com>`. */
            sender?: string;
            /** @description The account on the server. Empty: no authentication. */
            user?: string;
        };
        /** @description Reply to Mail.MailTest. */
        MailTestReply: {
            /** @description The node that sent the mail. */
            node: string;
            recipients: string[];
        };
        /** @description The stored mail settings. */
        MailView: {
            /** @description Unset if the cluster sends no mail. */
            mail: components["schemas"]["MailSettings"] | null;
        };
        /** @description One sandbox measure, such as `seccomp`. */
        MeasureView: {
            /** @description Whether the measure is in effect. */
            applied: boolean;
            /** @description What was done, or why it could not be. */
            detail: string;
            name: string;
        };
        /** @description Reply to Admin.MigrationList. */
        MigrationListReply: {
            migrations: components["schemas"]["MigrationView"][];
            next_page: string;
        };
        /**
         * @description The state of a migration.
         * @enum {string}
         */
        MigrationState: "unknown" | "queued" | "active" | "cut-over" | "aborted";
        /** @description A live migration's progress or result. "Blackout" in field names means downtime. */
        MigrationView: {
            /** @description Who requested it. */
            actor: string;
            /**
             * Format: int64
             * @description The measured downtime.
             */
            blackout_us: number;
            cancellable: boolean;
            /** @description What started it: a user, a drain, the balancer or a failback. */
            cause: string;
            /**
             * Format: int64
             * @description The time taken to claim the disks.
             */
            claim_us: number;
            /**
             * Format: int64
             * @description The time from proposing the cutover to its commit.
             */
            commit_us: number;
            /**
             * Format: int64
             * @description The Raft log entry that transferred ownership.
             */
            cutover_index: number;
            /**
             * Format: int64
             * @description The rate at which the guest modifies memory.
             */
            dirty_bytes_s: number;
            /** @description Set during a storage migration. Disks are copied before memory. */
            disks: components["schemas"]["DiskCopyView"] | null;
            /** Format: date-time */
            ended_at: string | null;
            /** @description The source node. */
            from: string;
            /** @description Such as `m-13`. */
            id: string;
            /** @description Only disks move, and no memory is copied. */
            in_place: boolean;
            /** @description Whether that link is down now. */
            link_away: boolean;
            /**
             * Format: int64
             * @description How often the link to the destination was lost during the memory copy.
             */
            links_lost: number;
            /** @description Whether both nodes have reported their measurements. The fields from `same_host` to `zero_pages` are valid only then. */
            measured: boolean;
            /** Format: int64 */
            memory_total_bytes: number;
            /** @description Why an unfinished move cannot continue at present. */
            obstacle: string;
            /**
             * Format: int64
             * @description The number of memory pages transferred.
             */
            pages: number;
            /** @description The steps of the downtime, in order. */
            parts: components["schemas"]["Part"][];
            /**
             * Format: int64
             * @description The source's estimate of the downtime.
             */
            predicted_blackout_us: number;
            /** Format: date-time */
            queued_at: string | null;
            /**
             * Format: int64
             * @description The transfer rate.
             */
            rate_bytes_s: number;
            /** @description Why it was aborted. */
            reason: string;
            /**
             * Format: int64
             * @description The memory that is still to be sent.
             */
            remaining_bytes: number;
            /** @description The other cluster, for a move between clusters. */
            remote: string;
            /**
             * Format: int64
             * @description The current round of memory copying.
             */
            round: number;
            rounds: components["schemas"]["RoundView"][];
            /** @description Whether source and destination ran on the same host. */
            same_host: boolean;
            /** Format: int64 */
            sent_bytes: number;
            /**
             * Format: int64
             * @description How much the guest's vCPUs are throttled.
             */
            slowed_percent: number;
            /** @description For display: setup, memory copy, modified pages, storage handover, resume, network cleanup or done. */
            stage: string;
            /** Format: date-time */
            started_at: string | null;
            state: components["schemas"]["MigrationState"];
            /** @description Whether it moves a stopped VM between clusters. */
            stopped: boolean;
            /** @description The destination node. */
            to: string;
            /**
             * Format: int64
             * @description The destination's fencing token.
             */
            token_after: number;
            /**
             * Format: int64
             * @description The source's fencing token.
             */
            token_before: number;
            /**
             * Format: int64
             * @description The measured duration.
             */
            total_us: number;
            /** @description The transport in use. USUAL if the migration has not started, or none was recorded. */
            transport: components["schemas"]["Transport"];
            /** @description Whether the other cluster has yet to make or to acknowledge the decision. */
            unfinished: boolean;
            vm: string;
            /** @description Why the source ended the copy rounds and paused the guest. */
            why_stopped_copying: string;
            /**
             * Format: int64
             * @description The number of pages that were all zeroes.
             */
            zero_pages: number;
        };
        /** @description The sandbox of one VM's monitor, the `vmm` process that runs or supervises the VM. */
        MonitorCheck: {
            measures: components["schemas"]["MeasureView"][];
            /** Format: int64 */
            pid: number;
            vm: string;
        };
        /** @description A named VM network. */
        Network: {
            /** @description The Linux bridge that carries it on the nodes. */
            bridge: string;
            /** @description The bridge on nodes that use another one, by node name. */
            elsewhere: {
                [key: string]: string;
            };
            name: string;
            /** @description Applies to each of its NICs. Needs format level 5. */
            security: components["schemas"]["PortSecurity"] | null;
            /** @description The VLAN of its guests. */
            vlan: number | null;
            /**
             * Format: int64
             * @description The number of VMs that use it. Replies only.
             */
            vms: number;
        };
        /** @description A named VM network. */
        NetworkInput: {
            /** @description The Linux bridge that carries it on the nodes. */
            bridge?: string;
            /** @description The bridge on nodes that use another one, by node name. */
            elsewhere?: {
                [key: string]: string;
            };
            name?: string;
            /** @description Applies to each of its NICs. Needs format level 5. */
            security?: components["schemas"]["PortSecurityInput"] | null;
            /** @description The VLAN of its guests. */
            vlan?: number | null;
            /**
             * Format: int64
             * @description The number of VMs that use it. Replies only.
             */
            vms?: number;
        };
        /** @description Reply to Admin.NetworkList. */
        NetworkListReply: {
            networks: components["schemas"]["Network"][];
            /** @description The problems that the check found. */
            warnings: string[];
        };
        /**
         * @description The type of a network interface.
         * @enum {string}
         */
        NicModel: "virtio" | "e1000e";
        /** @description A network interface of a VM. */
        NicSpec: {
            /** @description The name of a cluster network, or of a bridge that exists on each node. Required. */
            bridge: string;
            /** @description Disconnects the NIC of a QEMU guest: it has no link and passes no traffic. Needs format level 3. */
            link_down: boolean | null;
            /** @description The MAC address. Default: generated. */
            mac: string;
            /** @description Marks `mac` as generated by the client. If it is in use, the server replaces it, also in the cloud-init network configuration. Not stored. */
            mac_generated: boolean;
            /** @description The device that the guest sees. */
            model: components["schemas"]["NicModel"];
            /** @description The MTU advertised to the guest, 576 to 65521. Needs `virtio` and hardware revision 2 or later. */
            mtu: number | null;
            /** @description Limits a QEMU guest's traffic in each direction: 125000 (1 Mbit/s) or more, or 0 for no limit. Needs format level 4. */
            rate_bytes_s: number | null;
            /** @description Applies in addition to the network's. Needs format level 5. */
            security: components["schemas"]["PortSecurity"] | null;
            /** @description The VLANs that a QEMU guest sends and receives with their tags, such as `10,20-29`. Untagged frames belong to `vlan`. Needs format level 4. */
            trunks: string | null;
            /** @description Lets the guest use other MAC addresses, as a router or nested host does, and a team's guest act as a DHCP server or router. Teams cannot set it. Default: false for a new NIC; an existing one keeps its value. Needs format level 6, and a NIC that was added below that level has neither a value nor guards. */
            trusted: boolean | null;
            /** @description The VLAN ID, 1 to 4094. The guest sees untagged traffic. */
            vlan: number | null;
        };
        /** @description A network interface of a VM. */
        NicSpecInput: {
            /** @description The name of a cluster network, or of a bridge that exists on each node. Required. */
            bridge?: string;
            /** @description Disconnects the NIC of a QEMU guest: it has no link and passes no traffic. Needs format level 3. */
            link_down?: boolean | null;
            /** @description The MAC address. Default: generated. */
            mac?: string;
            /** @description Marks `mac` as generated by the client. If it is in use, the server replaces it, also in the cloud-init network configuration. Not stored. */
            mac_generated?: boolean;
            /** @description The device that the guest sees. */
            model?: components["schemas"]["NicModel"];
            /** @description The MTU advertised to the guest, 576 to 65521. Needs `virtio` and hardware revision 2 or later. */
            mtu?: number | null;
            /** @description Limits a QEMU guest's traffic in each direction: 125000 (1 Mbit/s) or more, or 0 for no limit. Needs format level 4. */
            rate_bytes_s?: number | null;
            /** @description Applies in addition to the network's. Needs format level 5. */
            security?: components["schemas"]["PortSecurityInput"] | null;
            /** @description The VLANs that a QEMU guest sends and receives with their tags, such as `10,20-29`. Untagged frames belong to `vlan`. Needs format level 4. */
            trunks?: string | null;
            /** @description Lets the guest use other MAC addresses, as a router or nested host does, and a team's guest act as a DHCP server or router. Teams cannot set it. Default: false for a new NIC; an existing one keeps its value. Needs format level 6, and a NIC that was added below that level has neither a value nor guards. */
            trusted?: boolean | null;
            /** @description The VLAN ID, 1 to 4094. The guest sees untagged traffic. */
            vlan?: number | null;
        };
        /** @description Reply to Admin.NodeAdd. */
        NodeAddReply: {
            /** Format: date-time */
            expires_at: string | null;
            /** @description The join token's ID. */
            id: string;
            /** @description The join token to paste on the new node. It cannot be retrieved again. */
            line: string;
            /** @description A warning about the cluster that would result. Usually empty. */
            notice: string;
        };
        /** @description Reply to Admin.NodeCheck. */
        NodeCheckReply: {
            checks: components["schemas"]["Finding"][];
            /** @description The sandbox of each VM on the node. */
            monitors: components["schemas"]["MonitorCheck"][];
            node: string;
        };
        /** @description Reply to History.NodeHistory. */
        NodeHistoryReply: {
            /** @description Oldest first. There are none for times at which the node's daemon did not run. */
            samples: components["schemas"]["NodeSample"][];
            /**
             * Format: int64
             * @description The interval between samples.
             */
            step_s: number;
        };
        /** @description A node's version and the format levels that it supports. */
        NodeLevels: {
            /**
             * Format: int64
             * @description The highest level.
             */
            newest: number;
            node: string;
            /**
             * Format: int64
             * @description The lowest level.
             */
            oldest: number;
            state: components["schemas"]["NodeState"];
            version: string;
        };
        /** @description Reply to Admin.NodeList. */
        NodeListReply: {
            nodes: components["schemas"]["NodeView"][];
        };
        /** @description A host's average resource usage during one interval. */
        NodeSample: {
            /**
             * Format: date-time
             * @description The time of the last measurement in the interval.
             */
            at: string | null;
            /**
             * Format: double
             * @description The time for which any program ran, where 1 is all of the host's CPUs.
             */
            cpu_use: number;
            /**
             * Format: double
             * @description The time for which its VMs were ready to run but had no CPU, on the same scale. It can exceed 1.
             */
            cpu_wait: number;
            /** Format: int64 */
            memory_total_bytes: number;
            /**
             * Format: int64
             * @description The memory that is not available to new programs.
             */
            memory_used_bytes: number;
            /**
             * Format: int64
             * @description The traffic of its physical interfaces.
             */
            network_received_bytes_s: number;
            /** Format: int64 */
            network_sent_bytes_s: number;
        };
        /**
         * @description The state of a node.
         * @enum {string}
         */
        NodeState: "unknown" | "joining" | "up" | "suspect" | "draining" | "drained" | "leaving" | "lost" | "quarantined" | "isolated" | "cordoned";
        /** @description Reply to Admin.NodeUncordon. */
        NodeUncordonReply: {
            /** @description The plan for each VM that should return. */
            failback: components["schemas"]["DrainMove"][];
        };
        /** @description A node's configuration and state. */
        NodeView: {
            /** @description The address of its API, as host:port. */
            address: string;
            /** @description Whether it was cordoned. `state` shows this only while the node is up and has no drain. */
            cordoned: boolean;
            /**
             * Format: double
             * @description The CPU demand of its VMs, where 1 is all offered CPUs: the time that they run or wait to run.
             */
            cpu_load: number;
            cpu_model: string;
            cpu_vendor: string;
            /**
             * Format: int64
             * @description The logical CPUs that it offers to VMs.
             */
            cpus: number;
            /** @description Its pools of static huge pages, which the other memory figures do not include. */
            huge_pages: components["schemas"]["HugePagePool"][];
            /** Format: int64 */
            id: number;
            /** @description Changes at every boot of its host. */
            incarnation: string;
            /** @description Its labels. `fault-domain` names its fault domain. */
            labels: {
                [key: string]: string;
            };
            /** @description Whether it is the Raft leader. */
            leader: boolean;
            /**
             * Format: int64
             * @description The least time that its lease had left at a recent renewal. -1 if unknown.
             */
            lease_slack_ms: number;
            /** @description Its links to the cluster networks, most preferred first. */
            links: components["schemas"]["LinkView"][];
            /**
             * Format: int64
             * @description The memory assigned to VMs.
             */
            memory_committed_mib: number;
            /**
             * Format: int64
             * @description The most memory that may be assigned to VMs: `memory_mib` less the reserve, plus overcommit.
             */
            memory_limit_mib: number;
            /**
             * Format: int64
             * @description The memory that it offers to VMs.
             */
            memory_mib: number;
            /** @description The transport for outgoing migrations, from its own configuration. */
            migration_transport: components["schemas"]["Transport"];
            /**
             * Format: int64
             * @description The number of active migrations to it.
             */
            migrations_in: number;
            /**
             * Format: int64
             * @description The number of active migrations from it.
             */
            migrations_out: number;
            name: string;
            /** @description Remarks about its state, for display. */
            note: string;
            /** @description Its QEMU version and accelerator, such as "10.0 (kvm)". Empty without QEMU. */
            qemu: string;
            /** @description voter, learner or witness. */
            role: string;
            /** @description VMs that run elsewhere and still fetch memory from this node (post-copy). They fail if it does. */
            serves: string[];
            state: components["schemas"]["NodeState"];
            /** @description The volumes that its host serves. */
            storage: components["schemas"]["StorageServer"][];
            /**
             * Format: int64
             * @description The vCPUs assigned to VMs.
             */
            vcpus_committed: number;
            version: string;
            /**
             * Format: int64
             * @description The number of VMs on it.
             */
            vms: number;
        };
        /** @description An OpenID Connect provider. */
        OidcSettings: {
            /** @description The provider's certificate authorities, in PEM. Empty: those of the host. */
            ca_pem: string;
            client_id: string;
            /** @description Only members of these groups can sign in. */
            groups: components["schemas"]["GroupAccess"][];
            /** @description The claim with the groups. Empty: `groups`. */
            groups_claim: string;
            issuer: string;
            /** @description The provider's name on the sign-in page. */
            label: string;
            /** @description Requested in addition to `openid`. Empty: `profile` and `email`. */
            scopes: string[];
            /** @description The claim with the login name. Empty: the first of the usual ones. */
            user_claim: string;
        };
        /** @description An OpenID Connect provider. */
        OidcSettingsInput: {
            /** @description The provider's certificate authorities, in PEM. Empty: those of the host. */
            ca_pem?: string;
            client_id?: string;
            /** @description Only members of these groups can sign in. */
            groups?: components["schemas"]["GroupAccessInput"][];
            /** @description The claim with the groups. Empty: `groups`. */
            groups_claim?: string;
            issuer?: string;
            /** @description The provider's name on the sign-in page. */
            label?: string;
            /** @description Requested in addition to `openid`. Empty: `profile` and `email`. */
            scopes?: string[];
            /** @description The claim with the login name. Empty: the first of the usual ones. */
            user_claim?: string;
        };
        /**
         * @description What happens to a VM after its guest reboots or crashes.
         * @enum {string}
         */
        OnEnd: "restart" | "stop";
        /**
         * @description What happens to a running VM when its node's lease expires.
         * @enum {string}
         */
        OnIsolation: "freeze" | "run-until-fenced";
        /** @description Reply to Operations.OperationList. */
        OperationListReply: {
            operations: components["schemas"]["OperationView"][];
        };
        /** @description The progress or result of an operation, migration or drain. */
        OperationView: {
            /** @description Who started it. */
            actor: string;
            /**
             * Format: int64
             * @description How often it was assigned to a node.
             */
            attempts: number;
            /** @description The backup that it creates or reads. */
            backup: string;
            /** @description What it does, in words. */
            description: string;
            /**
             * Format: int64
             * @description Disk bytes covered so far, including holes.
             */
            done_bytes: number;
            /** Format: date-time */
            ended_at: string | null;
            /** @description Why it failed or was cancelled. While it is open: the last transient error. */
            error: string;
            /** @description The code of a failure, such as E-STORAGE. */
            error_code: string;
            /** @description `op-12`, `m-13` for a migration, or `drain-NODE`. */
            id: string;
            /** @description clone, backup, restore, verify, prune, backup-delete, image-import, image-create, image-download, image-move, vm-import, move-storage, shutdown, apply, validate, backup-undelete, backup-purge, migration or drain. */
            kind: string;
            /** @description The node that works on it. */
            node: string;
            /** Format: date-time */
            started_at: string | null;
            /** @description queued, running, succeeded, failed or cancelled. */
            state: string;
            /** @description The result of an operation that succeeded. */
            summary: string;
            /**
             * Format: int64
             * @description 0 if unknown.
             */
            total_bytes: number;
            /** @description Set while the operation is running and needs its client. */
            transfer: components["schemas"]["ClientTransfer"] | null;
            /** @description The VM that it creates or works on, if any. */
            vm: string;
            /** @description What differs from the request. Set only in the reply that starts the operation. */
            warnings: string[];
        };
        /**
         * @description A guest operating system.
         * @enum {string}
         */
        Os: "linux" | "windows-11" | "windows-2025" | "other";
        /** @description The profile covers `vcpus`, `memory_mib`, `firmware`, `tpm`, `local_time`, the bus of each disk and the model of each NIC. A field counts as unset if it has its zero value, such as `bios`, `virtio` or `false`. */
        OsDefaults: {
            /** @description Fields whose zero value is intended, such as `firmware`, `tpm`, `disks[0].bus` or `nics[1].model`. */
            except: string[];
        };
        /** @description The profile covers `vcpus`, `memory_mib`, `firmware`, `tpm`, `local_time`, the bus of each disk and the model of each NIC. A field counts as unset if it has its zero value, such as `bios`, `virtio` or `false`. */
        OsDefaultsInput: {
            /** @description Fields whose zero value is intended, such as `firmware`, `tpm`, `disks[0].bus` or `nics[1].model`. */
            except?: string[];
        };
        /** @description One step of a migration's downtime. */
        Part: {
            name: string;
            /**
             * Format: int64
             * @description Its duration in microseconds.
             */
            us: number;
        };
        /** @description A VM that cannot run on a storage lease. */
        PausingVm: {
            reason: string;
            vm: string;
        };
        /** @description Reply to Admin.PlanExport. */
        PlanExportReply: {
            json: string;
        };
        /** @description What a guest may send and receive through a NIC. */
        PortSecurity: {
            /** @description If given, the guest's only source addresses, such as `10.0.0.5`, `fd00::/64` or `10.0.0.10-10.0.0.99`. */
            addresses: string[];
            /** @description What the guest may not send: `mac` (forged MAC addresses), `ip` (addresses that its NIC does not list), `dhcp` (server messages) or `router` (advertisements and redirects). */
            guards: string[];
            /** @description Stateless rules, such as `deny out tcp 10.0.0.0/8 remote-port 25`. The first match decides; other packets pass. */
            rules: string[];
        };
        /** @description What a guest may send and receive through a NIC. */
        PortSecurityInput: {
            /** @description If given, the guest's only source addresses, such as `10.0.0.5`, `fd00::/64` or `10.0.0.10-10.0.0.99`. */
            addresses?: string[];
            /** @description What the guest may not send: `mac` (forged MAC addresses), `ip` (addresses that its NIC does not list), `dhcp` (server messages) or `router` (advertisements and redirects). */
            guards?: string[];
            /** @description Stateless rules, such as `deny out tcp 10.0.0.0/8 remote-port 25`. The first match decides; other packets pass. */
            rules?: string[];
        };
        /** @description The limits for all VMs with one tag, whether they run or not. A resource without a limit is unlimited. */
        Quota: {
            /** @description The total memory. */
            memory_mib: number | null;
            /** @description The highest priority of a VM, from 0 to 1000. If unset, a caller that is limited to tags may use up to 500. */
            priority_max: number | null;
            /** @description The total size of disks, snapshots, kept files and files in the trash. */
            storage_bytes: number | null;
            /** @description The total number of vCPUs. */
            vcpus: number | null;
        };
        /** @description The limits for all VMs with one tag, whether they run or not. A resource without a limit is unlimited. */
        QuotaInput: {
            /** @description The total memory. */
            memory_mib?: number | null;
            /** @description The highest priority of a VM, from 0 to 1000. If unset, a caller that is limited to tags may use up to 500. */
            priority_max?: number | null;
            /** @description The total size of disks, snapshots, kept files and files in the trash. */
            storage_bytes?: number | null;
            /** @description The total number of vCPUs. */
            vcpus?: number | null;
        };
        /** @description Reply to Quotas.QuotaList. */
        QuotaListReply: {
            /** @description Sorted by tag. */
            quotas: components["schemas"]["QuotaView"][];
        };
        /** @description A tag's quota and usage. The usage can exceed a limit that was lowered. */
        QuotaView: {
            quota: components["schemas"]["Quota"] | null;
            tag: string;
            /** Format: int64 */
            used_memory_mib: number;
            /** Format: int64 */
            used_storage_bytes: number;
            /** Format: int64 */
            used_vcpus: number;
        };
        /** @description A node that reaches a volume through another node. */
        RedirectedNode: {
            node: string;
            /**
             * Format: int64
             * @description When the redirection began, in milliseconds since the Unix epoch.
             */
            since_ms: number;
            /** @description The node that relays its I/O. */
            through: string;
        };
        /** @description Reply to Remotes.RemoteAdd. */
        RemoteAddReply: {
            /** @description This cluster's own name. */
            cluster: string;
            /** Format: date-time */
            expires_at: string | null;
            /** @description The issued token, shown only once. Empty if the request had one. */
            token: string;
        };
        /** @description Reply to Remotes.RemoteList. */
        RemoteListReply: {
            remotes: components["schemas"]["RemoteView"][];
        };
        /** @description How a VM's resources map to those of its destination. */
        RemoteMappingInput: {
            /** @description The destination's network for each of this cluster's. Others keep their names. */
            networks?: {
                [key: string]: string;
            };
            /** @description The destination's volume for each of this cluster's. */
            volumes?: {
                [key: string]: string;
            };
            /** @description Copy the disks that are not on a shared volume. */
            with_storage?: boolean;
            /** @description Move a VM that has a backup schedule even if no schedule of the destination covers it. Replicas ignore this. */
            without_backups?: boolean;
        };
        /** @description The plan for one VM. */
        RemoteMove: {
            /**
             * Format: int64
             * @description The size of the disks that are copied.
             */
            copied_bytes: number;
            /** @description Whether it has a backup schedule here, and none is known on the remote. It then needs `without_backups`. */
            ends_backups: boolean;
            /** @description What becomes of each volume, network and image. */
            mappings: string[];
            /** Format: int64 */
            memory_mib: number;
            /** @description The migration, if this request queued one. */
            migration: string;
            /** @description The node that the remote would choose now. */
            node: string;
            /** @description Why it cannot move. Empty if it can. */
            problem: string;
            remote: string;
            stopped: boolean;
            vm: string;
            /** @description What is dropped or will differ. */
            warnings: string[];
        };
        /** @description The plan of a drain or of balancing. */
        RemotePlan: {
            /** @description For balancing: this cluster, then each remote. */
            clusters: components["schemas"]["ClusterShare"][];
            moves: components["schemas"]["RemoteMove"][];
        };
        /** @description A remote, or an unused pairing token. */
        RemoteView: {
            addresses: string[];
            /** @description What its VMs may use here. */
            allowance: components["schemas"]["Allowance"] | null;
            cluster_id: string;
            /** @description Why it is unreachable. */
            error: string;
            /** @description What this cluster's VMs may use there. Set if it is online, as are the fields below. */
            granted: components["schemas"]["Allowance"] | null;
            /** Format: int64 */
            level: number;
            load: components["schemas"]["ClusterLoad"] | null;
            name: string;
            /** @description The volumes that it shares with this cluster, by its names. */
            shared_volumes: string[];
            /** @description online, unreachable, invited, or paired if it was not contacted. */
            state: string;
            /** @description Whether this cluster was recovered, and waits for it to list the VMs that it has received. */
            unconfirmed: boolean;
        };
        /** @description Reply to Replicas.ReplicaList. */
        ReplicaListReply: {
            replicas: components["schemas"]["ReplicaView"][];
        };
        /** @description What a request does to each VM, in start order. A request with a problem is refused, unless it is a dry run. */
        ReplicaPlan: {
            vms: components["schemas"]["ReplicaPlanned"][];
        };
        /** @description The plan for one VM. */
        ReplicaPlanned: {
            /** @description A test's clone, and the operation that creates it. */
            clone: string;
            /** @description The points that a lower retention deletes. */
            dropped_points: string[];
            /** @description What becomes of each volume, network and image. */
            mappings: string[];
            operation: string;
            /** @description What a deletion does with the VM: kept or deleted. */
            outcome: string;
            /** @description The point that a test or failover uses, and its age. */
            point: components["schemas"]["ReplicaPoint"] | null;
            /** Format: int64 */
            point_age_s: number;
            /** @description Why the request cannot be carried out. Empty if it can. */
            problem: string;
            remote: string;
            /** @description The VM's role before the request: primary or replica. */
            role: string;
            vm: string;
            warnings: string[];
        };
        /** @description A recovery point, which is a snapshot of the replica. */
        ReplicaPoint: {
            /**
             * Format: date-time
             * @description The time of its data. For an unreplicated or unverified point, that of the last point that both clusters had.
             */
            at: string | null;
            /** @description The size of each of its disks, in order. */
            disk_bytes: number[];
            /** @description latest, retained, unreplicated (a former primary's disks) or unverified (found after a restore). */
            kind: string;
            name: string;
            /** @description Whether the guest agent froze the file systems. Unset if no freeze was attempted. */
            quiesced: boolean | null;
            /** @description Whether it may differ from the primary of its time, because of a later mismatch or a new address of its volume. */
            suspect: boolean;
        };
        /** @description Chooses a point. Empty: each VM's newest. */
        ReplicaPointChoiceInput: {
            /** @description A point or snapshot of a single VM. */
            name?: string;
            /**
             * Format: int64
             * @description Each VM's newest point that is at least this old.
             */
            older_than_s?: number;
        };
        /** @description The points that this cluster keeps besides the newest. An unset field keeps its value. */
        ReplicaRetention: {
            /** @description Up to 31. Default: 24. */
            keep: number | null;
            /** @description The shortest time between two of them. Default: 3600. */
            keep_every_s: number | null;
            /** @description The space for each VM's points, beyond which new data is refused. 0: no limit. */
            space_bytes: number | null;
        };
        /** @description The points that this cluster keeps besides the newest. An unset field keeps its value. */
        ReplicaRetentionInput: {
            /** @description Up to 31. Default: 24. */
            keep?: number | null;
            /** @description The shortest time between two of them. Default: 3600. */
            keep_every_s?: number | null;
            /** @description The space for each VM's points, beyond which new data is refused. 0: no limit. */
            space_bytes?: number | null;
        };
        /** @description Selects VMs by name, and those with any of the tags to which the request applies. */
        ReplicaSelectionInput: {
            tags?: string[];
            vms?: string[];
        };
        /** @description The primary's settings. An unset field keeps its value. */
        ReplicaSending: {
            /** @description Let the remote stop the VM here after its failover. Default: true. */
            allow_stop: boolean | null;
            /** @description The rate limit of each VM, after compression. 0: none. */
            bandwidth_max_bytes_s: number | null;
            /** @description The interval between points: 30 s to one day. Default: 300. */
            every_s: number | null;
            /** @description Have the guest agent freeze the file systems for each point. */
            quiesce: boolean | null;
            /** @description The time within which all disks are compared with the replica: 30 s to 90 days. Default: one week. */
            verify_every_s: number | null;
        };
        /** @description The primary's settings. An unset field keeps its value. */
        ReplicaSendingInput: {
            /** @description Let the remote stop the VM here after its failover. Default: true. */
            allow_stop?: boolean | null;
            /** @description The rate limit of each VM, after compression. 0: none. */
            bandwidth_max_bytes_s?: number | null;
            /** @description The interval between points: 30 s to one day. Default: 300. */
            every_s?: number | null;
            /** @description Have the guest agent freeze the file systems for each point. */
            quiesce?: boolean | null;
            /** @description The time within which all disks are compared with the replica: 30 s to 90 days. Default: one week. */
            verify_every_s?: number | null;
        };
        /** @description A replicated VM. */
        ReplicaView: {
            /** @description Whether the remote has confirmed the present roles. */
            confirmed: boolean;
            /**
             * Format: int64
             * @description The progress of a copy, in thousandths.
             */
            done_permille: number;
            /**
             * Format: date-time
             * @description When a difference was found; 0 if none was, or if a later verification has found none.
             */
            mismatch_at: string | null;
            /** @description The age of that point. */
            newest_point_age_s: number | null;
            /**
             * Format: date-time
             * @description The time of the newest point that the receiving cluster has; 0 if there is none.
             */
            newest_point_at: string | null;
            /** @description The points in this cluster, oldest first. */
            points: components["schemas"]["ReplicaPoint"][];
            /** @description Why it is stalled. */
            problem: string;
            /** @description The other cluster. */
            remote: string;
            /** @description Whether no point has arrived since that difference. */
            repairing: boolean;
            retention: components["schemas"]["ReplicaRetention"] | null;
            /** @description primary or replica. */
            role: string;
            sending: components["schemas"]["ReplicaSending"] | null;
            /** @description current, overdue, copying, switching or stalled. */
            state: string;
            /**
             * Format: date-time
             * @description When all disks were last compared with the remote's; 0 if never.
             */
            verified_at: string | null;
            /** @description Whether a requested verification is in progress. */
            verifying: boolean;
            vm: string;
        };
        /** @description A backup stays if any rule keeps it, and the newest one always stays. Periods are in UTC. */
        Retention: {
            /** Format: int64 */
            daily: number;
            /** Format: int64 */
            last: number;
            /** Format: int64 */
            monthly: number;
            /** Format: int64 */
            weekly: number;
        };
        /** @description A backup stays if any rule keeps it, and the newest one always stays. Periods are in UTC. */
        RetentionInput: {
            /** Format: int64 */
            daily?: number;
            /** Format: int64 */
            last?: number;
            /** Format: int64 */
            monthly?: number;
            /** Format: int64 */
            weekly?: number;
        };
        /** @description A root certificate. */
        RootView: {
            certificate_pem: string;
            /**
             * Format: date-time
             * @description When it expires.
             */
            ends_at: string | null;
            /** @description Its fingerprint, in hexadecimal. */
            sha256: string;
        };
        /** @description One round of memory copying. */
        RoundView: {
            /** Format: int64 */
            bytes: number;
            /**
             * Format: int64
             * @description The pages that were modified and remained to be sent when the round ended.
             */
            dirty_pages_after: number;
            /** Format: int64 */
            duration_us: number;
            /** Format: int64 */
            number: number;
            /** Format: int64 */
            pages: number;
            /** Format: int64 */
            zero_pages: number;
        };
        /** @description A placement rule. */
        Rule: {
            /** @description Anti-affinity only: keep the VMs in different fault domains. */
            by_domain: boolean;
            kind: components["schemas"]["RuleKind"];
            /** @description Owner rules only: it also selects every node with all of these labels. */
            labels: {
                [key: string]: string;
            };
            name: string;
            /** @description Owner rules only. */
            nodes: string[];
            /** @description Whether it is only a preference. A preferred-owners rule always is. */
            soft: boolean;
            /** @description It also applies to every VM with one of these tags. */
            tags: string[];
            /** @description In replies: the running VMs that violate it. */
            violations: string[];
            /** @description The VMs that it names. */
            vms: string[];
        };
        /** @description A placement rule. */
        RuleInput: {
            /** @description Anti-affinity only: keep the VMs in different fault domains. */
            by_domain?: boolean;
            kind?: components["schemas"]["RuleKind"];
            /** @description Owner rules only: it also selects every node with all of these labels. */
            labels?: {
                [key: string]: string;
            };
            name?: string;
            /** @description Owner rules only. */
            nodes?: string[];
            /** @description Whether it is only a preference. A preferred-owners rule always is. */
            soft?: boolean;
            /** @description It also applies to every VM with one of these tags. */
            tags?: string[];
            /** @description In replies: the running VMs that violate it. */
            violations?: string[];
            /** @description The VMs that it names. */
            vms?: string[];
        };
        /**
         * @description The type of a placement rule.
         * @enum {string}
         */
        RuleKind: "unknown" | "affinity" | "anti-affinity" | "possible-owners" | "preferred-owners";
        /** @description Reply to Admin.RuleList. */
        RuleListReply: {
            rules: components["schemas"]["Rule"][];
        };
        /** @description A VM's direct access to a storage network. Snapshots, backups and clones do not include the LUNs, and nothing fences them. */
        San: {
            /** @description The adapters, up to 4. The guest gets one path to every LUN through each. Default: the hosts' own ports are used. */
            adapters: components["schemas"]["FcAdapter"][];
            /** @description The LUNs, up to 32. */
            luns: components["schemas"]["SanLun"][];
        };
        /** @description A VM's direct access to a storage network. Snapshots, backups and clones do not include the LUNs, and nothing fences them. */
        SanInput: {
            /** @description The adapters, up to 4. The guest gets one path to every LUN through each. Default: the hosts' own ports are used. */
            adapters?: components["schemas"]["FcAdapterInput"][];
            /** @description The LUNs, up to 32. */
            luns?: components["schemas"]["SanLunInput"][];
        };
        /** @description A LUN that receives the guest's SCSI commands. */
        SanLun: {
            /** @description Allows the guest to use SCSI persistent reservations. */
            reservations: boolean;
            /** @description Allows other VMs to have the LUN, if they set this too. */
            shared: boolean;
            /** @description The worldwide identifier, as sysfs (`naa.600a…`), `lsblk` (`0x600a…`) or `multipath` (`3600a…`) shows it. Required. */
            wwid: string;
        };
        /** @description A LUN that receives the guest's SCSI commands. */
        SanLunInput: {
            /** @description Allows the guest to use SCSI persistent reservations. */
            reservations?: boolean;
            /** @description Allows other VMs to have the LUN, if they set this too. */
            shared?: boolean;
            /** @description The worldwide identifier, as sysfs (`naa.600a…`), `lsblk` (`0x600a…`) or `multipath` (`3600a…`) shows it. Required. */
            wwid?: string;
        };
        /** @description Reply to Operations.ScheduleList. */
        ScheduleListReply: {
            schedules: components["schemas"]["ScheduleView"][];
            /** @description The VMs that `ClusterStatusReply.vms_without_backup` counts; at most 1,000. */
            vms_without_backup: string[];
        };
        /** @description The state of one VM's scheduled backups. */
        ScheduleResult: {
            /** @description Why the last attempt failed. */
            error: string;
            overdue: boolean;
            /** @description Why expired backups cannot be removed. */
            prune_error: string;
            /**
             * Format: date-time
             * @description When the last backup succeeded or, if that one is lost, the time of the newest intact one. 0 if there is none.
             */
            succeeded_at: string | null;
            /**
             * Format: date-time
             * @description When a scheduled verification last found all backups of the VM intact. 0 if none has.
             */
            verified_at: string | null;
            /** @description Why the last scheduled verification failed. */
            verify_error: string;
            vm: string;
        };
        /** @description Which VMs to back up, where and how often. */
        ScheduleSpec: {
            /** @description Select every VM, including future ones. This and the following fields need format level 5. */
            all_vms: boolean;
            /**
             * Format: int64
             * @description Run one backup at a time, with this limit before compression: at least 1 MiB/s, or 0 for none.
             */
            bandwidth_max_bytes_s: number;
            /** @description Compress the disks with zstd, unless the volume's backups are encrypted. */
            compress: boolean;
            /**
             * Format: int64
             * @description 10 seconds to 366 days.
             */
            every_s: number;
            /** @description The disks to leave out, each as VM:SLOT, such as `db:1`. A disk without a `slot` has its position, from 0. */
            excluded_disks: string[];
            /**
             * Format: int64
             * @description Backups are due at this offset from the Unix epoch, plus any number of intervals.
             */
            offset_s: number;
            /** @description Applies only to this schedule's backups. */
            retention: components["schemas"]["Retention"] | null;
            /** @description Also every VM with one of these tags. */
            tags: string[];
            /** @description The IANA time zone whose clock `offset_s` refers to, such as Europe/Berlin. Default: UTC. */
            time_zone: string;
            /**
             * Format: int64
             * @description The interval at which all backups of each VM on the volume are verified; 0 for never. Needs format level 4.
             */
            verify_every_s: number;
            vms: string[];
            /** @description The volume that receives the backups. */
            volume: string;
        };
        /** @description Which VMs to back up, where and how often. */
        ScheduleSpecInput: {
            /** @description Select every VM, including future ones. This and the following fields need format level 5. */
            all_vms?: boolean;
            /**
             * Format: int64
             * @description Run one backup at a time, with this limit before compression: at least 1 MiB/s, or 0 for none.
             */
            bandwidth_max_bytes_s?: number;
            /** @description Compress the disks with zstd, unless the volume's backups are encrypted. */
            compress?: boolean;
            /**
             * Format: int64
             * @description 10 seconds to 366 days.
             */
            every_s?: number;
            /** @description The disks to leave out, each as VM:SLOT, such as `db:1`. A disk without a `slot` has its position, from 0. */
            excluded_disks?: string[];
            /**
             * Format: int64
             * @description Backups are due at this offset from the Unix epoch, plus any number of intervals.
             */
            offset_s?: number;
            /** @description Applies only to this schedule's backups. */
            retention?: components["schemas"]["RetentionInput"] | null;
            /** @description Also every VM with one of these tags. */
            tags?: string[];
            /** @description The IANA time zone whose clock `offset_s` refers to, such as Europe/Berlin. Default: UTC. */
            time_zone?: string;
            /**
             * Format: int64
             * @description The interval at which all backups of each VM on the volume are verified; 0 for never. Needs format level 4.
             */
            verify_every_s?: number;
            vms?: string[];
            /** @description The volume that receives the backups. */
            volume?: string;
        };
        /** @description A backup schedule and its latest results. */
        ScheduleView: {
            /** @description VMs of the definition that were deleted or moved away. They are covered again when they return. */
            absent_vms: string[];
            name: string;
            /**
             * Format: date-time
             * @description When the next backups are due.
             */
            next_at: string | null;
            /** @description One for each VM that the schedule covers. */
            results: components["schemas"]["ScheduleResult"][];
            spec: components["schemas"]["ScheduleSpec"] | null;
            /** @description Likely mistakes in the definition, such as a tag that no VM has. */
            warnings: string[];
        };
        /** @description How drains, the load balancer and failover treat a VM. */
        SchedulingPolicy: {
            /** @description Whether it may be migrated to balance the load, repair a rule or make room. Default: `true`. */
            auto_migrate: boolean | null;
            /** @description How it leaves a node that is drained: `live`, `with-storage`, `shutdown` or `stay`. Default: `live`. */
            drain: string | null;
            /** @description How long its node must be isolated before it is restarted, up to 86400 seconds. Default: the cluster setting. */
            isolation_delay_s: number | null;
            /** @description What happens when its node is isolated: `keep` or `restart`. Default: the cluster setting. */
            isolation_response: string | null;
            /** @description Whether it may be shut down to make room for a VM of higher priority. */
            preemptible: boolean | null;
            /** @description When it counts as ready: `running`, or `agent` (its guest agent answers). Default: `running`. */
            ready: string | null;
            /** @description It is not ready until it has run for this many seconds. */
            ready_delay_s: number | null;
            /** @description The longest that later VMs wait for it, from 1 to 3600 seconds. Default: 120. */
            ready_timeout_s: number | null;
            /** @description 1 to 65535: it starts after the starting VMs with a lower number are ready. 0: it takes no part in the order. */
            start_order: number | null;
        };
        /** @description How drains, the load balancer and failover treat a VM. */
        SchedulingPolicyInput: {
            /** @description Whether it may be migrated to balance the load, repair a rule or make room. Default: `true`. */
            auto_migrate?: boolean | null;
            /** @description How it leaves a node that is drained: `live`, `with-storage`, `shutdown` or `stay`. Default: `live`. */
            drain?: string | null;
            /** @description How long its node must be isolated before it is restarted, up to 86400 seconds. Default: the cluster setting. */
            isolation_delay_s?: number | null;
            /** @description What happens when its node is isolated: `keep` or `restart`. Default: the cluster setting. */
            isolation_response?: string | null;
            /** @description Whether it may be shut down to make room for a VM of higher priority. */
            preemptible?: boolean | null;
            /** @description When it counts as ready: `running`, or `agent` (its guest agent answers). Default: `running`. */
            ready?: string | null;
            /** @description It is not ready until it has run for this many seconds. */
            ready_delay_s?: number | null;
            /** @description The longest that later VMs wait for it, from 1 to 3600 seconds. Default: 120. */
            ready_timeout_s?: number | null;
            /** @description 1 to 65535: it starts after the starting VMs with a lower number are ready. 0: it takes no part in the order. */
            start_order?: number | null;
        };
        /** @description The test guest, which continuously writes and verifies its memory and its first disk. */
        SelfCheckBoot: {
            /**
             * Format: int64
             * @description The rate at which it writes memory, in MiB/s.
             */
            dirty_mib_s: number;
            /** @description Allows it to overwrite disks with contents: existing files, copies of images, devices, and data that is written later. From level 5, the VM keeps this permission once it is given. */
            overwrite_disks: boolean;
            /**
             * Format: int64
             * @description The amount of memory that it writes and verifies.
             */
            working_set_mib: number;
        };
        /** @description The test guest, which continuously writes and verifies its memory and its first disk. */
        SelfCheckBootInput: {
            /**
             * Format: int64
             * @description The rate at which it writes memory, in MiB/s.
             */
            dirty_mib_s?: number;
            /** @description Allows it to overwrite disks with contents: existing files, copies of images, devices, and data that is written later. From level 5, the VM keeps this permission once it is given. */
            overwrite_disks?: boolean;
            /**
             * Format: int64
             * @description The amount of memory that it writes and verifies.
             */
            working_set_mib?: number;
        };
        /** @description An authenticated caller. */
        SessionView: {
            /**
             * Format: date-time
             * @description When that token expires.
             */
            expires_at: string | null;
            /** @description viewer, operator or admin. */
            role: string;
            /** @description If not empty, the caller can access only VMs with one of these tags. */
            tags: string[];
            /** @description The ID of the caller's access token. Empty on the Unix socket. */
            token_id: string;
            user: string;
        };
        /** @description The cluster settings. `clusterctl explain NAME` and docs/reference/settings.md give each one's default and allowed values. */
        Settings: {
            /** @description Whether to keep capacity for the loss of a whole fault domain too. */
            admission_domain: boolean | null;
            /** @description The number of simultaneous node failures to keep capacity for. Allowed values: 1 to 4. */
            admission_nodes: number | null;
            /** @description What happens when a change would leave too little capacity for failover. Allowed values: `off`, `warn`, `enforce`. */
            admission_policy: string | null;
            /** @description Whether nodes without KVM take VMs in a cluster that uses KVM. */
            allow_emulation: boolean | null;
            /** @description The interval, in hours, at which every node backs up the cluster state. Allowed values: 0 to 8760. 0: only on request. */
            backup_every_h: number | null;
            /** @description A volume that also receives the backups of the cluster state. Allowed values: a volume's name, or empty. Empty: none. */
            backup_volume: string | null;
            /** @description The number of cluster state backups that each node and `backup_volume` keep. Allowed values: 1 to 1000. */
            backups_kept: number | null;
            /** @description Whether the load balancer runs automatically. */
            balance_auto: boolean | null;
            /** @description How long the balancer skips a VM after that VM has migrated. Allowed values: 0 or more. */
            balance_cooldown_s: number | null;
            /** @description How long an overload or a new node must last before the balancer reacts. Allowed values: 1 to 86400. */
            balance_hold_s: number | null;
            /** @description The interval between automatic balancer runs. Allowed values: 1 to 86400. */
            balance_interval_s: number | null;
            /** @description The load above which the balancer moves VMs off a node. Allowed values: `low`, `medium`, `high`. */
            balance_level: string | null;
            /** @description Whether the migration and storage networks carry cluster traffic when the others fail. */
            cluster_fallbacks: boolean | null;
            /** @description The subnets that carry cluster traffic, most preferred first. Allowed values: up to 4 comma-separated subnets, such as `10.0.1.0/24,10.0.2.0/24`, or empty. Empty: each node's own address. */
            cluster_networks: string | null;
            /** @description The CPU of QEMU guests on AMD hosts, unless they set `--cpu-model`. Allowed values: `auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`. */
            cpu_baseline_amd: string | null;
            /** @description The CPU of QEMU guests on Intel hosts, unless they set `--cpu-model`. Allowed values: `auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`. */
            cpu_baseline_intel: string | null;
            /** @description The maximum number of vCPUs per logical CPU of a node. Allowed values: 1 to 64. */
            cpu_overcommit: number | null;
            /** @description The number of crashes or failed starts within ten minutes after which a VM is held. Allowed values: 1 to 255. */
            crashes_max: number | null;
            /** @description The downtime target of live migrations. Allowed values: 1 to 60000. */
            downtime_max_ms: number | null;
            /** @description How many times a drain or failback tries to migrate each VM. Allowed values: 1 to 20. */
            drain_tries_max: number | null;
            /** @description How long after its last successful lease renewal a node pauses the VMs that have no storage lease. Allowed values: 3 × `heartbeat_ms` to 600000. */
            freeze_ms: number | null;
            /** @description The interval at which each node renews its lease. Allowed values: 100 to 60000. */
            heartbeat_ms: number | null;
            /** @description The convergence policy, for guests that write memory faster than it is copied. Allowed values: `slow`, `leave`, `stop`, `post-copy`. */
            hot_guest: string | null;
            /** @description How long a node must be isolated before its VMs are restarted, if the response is `restart`. Allowed values: 0 to 86400. 0: at once. */
            isolation_delay_s: number | null;
            /** @description What happens to the VMs of a node that is cut off from the cluster, but alive on shared storage. Allowed values: `keep`, `restart`. */
            isolation_response: string | null;
            /** @description The number of losses within an hour after which a node is quarantined. Allowed values: 1 to 255. */
            losses_max: number | null;
            /** @description How long after its last reply to a node the leader declares it lost. Allowed values: `freeze_ms` plus 20% (at least 500 more) to 900000. */
            lost_ms: number | null;
            /** @description The memory that VMs may be assigned on a node, relative to the memory that it offers. Allowed values: 100 to 400. */
            memory_overcommit_percent: number | null;
            /** @description Memory that placement leaves free on every node. Allowed values: 0 or more. */
            memory_reserve_mib: number | null;
            /** @description The bandwidth limit, in MiB/s, shared by all migrations that leave a node. Allowed values: 0 or more. 0: unlimited. */
            migration_bandwidth_mib_s: number | null;
            /** @description The number of connections per migration. Allowed values: 0 to 16. 0: automatic. */
            migration_channels: number | null;
            /** @description The subnets that carry migration traffic. Allowed values: up to 16 comma-separated subnets, such as `10.0.1.0/24,fd00:1::/64`, or empty. Empty: as configured on each node. */
            migration_networks: string | null;
            /** @description How long a migration may make no progress before it is aborted. Allowed values: 10 to 86400. */
            migration_timeout_s: number | null;
            /** @description How migrations transfer memory. Allowed values: `tcp`, `compression`, `multichannel`, `rdma`. */
            migration_transport: string | null;
            /** @description The maximum number of concurrent migrations to one node. Allowed values: 0 to 64. 0: automatic. */
            migrations_in_max: number | null;
            /** @description The maximum number of concurrent migrations from one node. Allowed values: 0 to 64. 0: automatic. */
            migrations_out_max: number | null;
            /** @description How long a quarantine lasts after the node's last loss. Allowed values: 0 to 2592000. 0: until uncordoned. */
            quarantine_s: number | null;
            /** @description The minimum wait between fencing a lost node's disks and restarting its VM. Allowed values: 1000 to 600000. */
            settle_ms_min: number | null;
            /** @description The number of VMs that start at once on a node. Allowed values: 0 to 1000. 0: unlimited. */
            starts_max: number | null;
            /** @description How long deleted disks and backups stay in the trash, from which they can be restored. Allowed values: 1 to 31536000. */
            trash_retention_s: number | null;
            /** @description The reverse proxies whose `X-Forwarded-For` header identifies the client. Allowed values: up to 32 comma-separated addresses or subnets, such as `10.0.0.5,10.0.1.0/24`, or empty. Empty: none. */
            trusted_proxies: string | null;
            /** @description How long the uplink of a VM's bridge must be down before the VM migrates to a node where it is up, or else restarts there. Allowed values: 0 to 86400. 0: never. */
            uplink_wait_s: number | null;
        };
        /** @description The cluster settings. `clusterctl explain NAME` and docs/reference/settings.md give each one's default and allowed values. */
        SettingsInput: {
            /** @description Whether to keep capacity for the loss of a whole fault domain too. */
            admission_domain?: boolean | null;
            /** @description The number of simultaneous node failures to keep capacity for. Allowed values: 1 to 4. */
            admission_nodes?: number | null;
            /** @description What happens when a change would leave too little capacity for failover. Allowed values: `off`, `warn`, `enforce`. */
            admission_policy?: string | null;
            /** @description Whether nodes without KVM take VMs in a cluster that uses KVM. */
            allow_emulation?: boolean | null;
            /** @description The interval, in hours, at which every node backs up the cluster state. Allowed values: 0 to 8760. 0: only on request. */
            backup_every_h?: number | null;
            /** @description A volume that also receives the backups of the cluster state. Allowed values: a volume's name, or empty. Empty: none. */
            backup_volume?: string | null;
            /** @description The number of cluster state backups that each node and `backup_volume` keep. Allowed values: 1 to 1000. */
            backups_kept?: number | null;
            /** @description Whether the load balancer runs automatically. */
            balance_auto?: boolean | null;
            /** @description How long the balancer skips a VM after that VM has migrated. Allowed values: 0 or more. */
            balance_cooldown_s?: number | null;
            /** @description How long an overload or a new node must last before the balancer reacts. Allowed values: 1 to 86400. */
            balance_hold_s?: number | null;
            /** @description The interval between automatic balancer runs. Allowed values: 1 to 86400. */
            balance_interval_s?: number | null;
            /** @description The load above which the balancer moves VMs off a node. Allowed values: `low`, `medium`, `high`. */
            balance_level?: string | null;
            /** @description Whether the migration and storage networks carry cluster traffic when the others fail. */
            cluster_fallbacks?: boolean | null;
            /** @description The subnets that carry cluster traffic, most preferred first. Allowed values: up to 4 comma-separated subnets, such as `10.0.1.0/24,10.0.2.0/24`, or empty. Empty: each node's own address. */
            cluster_networks?: string | null;
            /** @description The CPU of QEMU guests on AMD hosts, unless they set `--cpu-model`. Allowed values: `auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`. */
            cpu_baseline_amd?: string | null;
            /** @description The CPU of QEMU guests on Intel hosts, unless they set `--cpu-model`. Allowed values: `auto` or a QEMU model, then any of `,+FEATURE`, `,-FEATURE` and `,phys-bits=N`. */
            cpu_baseline_intel?: string | null;
            /** @description The maximum number of vCPUs per logical CPU of a node. Allowed values: 1 to 64. */
            cpu_overcommit?: number | null;
            /** @description The number of crashes or failed starts within ten minutes after which a VM is held. Allowed values: 1 to 255. */
            crashes_max?: number | null;
            /** @description The downtime target of live migrations. Allowed values: 1 to 60000. */
            downtime_max_ms?: number | null;
            /** @description How many times a drain or failback tries to migrate each VM. Allowed values: 1 to 20. */
            drain_tries_max?: number | null;
            /** @description How long after its last successful lease renewal a node pauses the VMs that have no storage lease. Allowed values: 3 × `heartbeat_ms` to 600000. */
            freeze_ms?: number | null;
            /** @description The interval at which each node renews its lease. Allowed values: 100 to 60000. */
            heartbeat_ms?: number | null;
            /** @description The convergence policy, for guests that write memory faster than it is copied. Allowed values: `slow`, `leave`, `stop`, `post-copy`. */
            hot_guest?: string | null;
            /** @description How long a node must be isolated before its VMs are restarted, if the response is `restart`. Allowed values: 0 to 86400. 0: at once. */
            isolation_delay_s?: number | null;
            /** @description What happens to the VMs of a node that is cut off from the cluster, but alive on shared storage. Allowed values: `keep`, `restart`. */
            isolation_response?: string | null;
            /** @description The number of losses within an hour after which a node is quarantined. Allowed values: 1 to 255. */
            losses_max?: number | null;
            /** @description How long after its last reply to a node the leader declares it lost. Allowed values: `freeze_ms` plus 20% (at least 500 more) to 900000. */
            lost_ms?: number | null;
            /** @description The memory that VMs may be assigned on a node, relative to the memory that it offers. Allowed values: 100 to 400. */
            memory_overcommit_percent?: number | null;
            /** @description Memory that placement leaves free on every node. Allowed values: 0 or more. */
            memory_reserve_mib?: number | null;
            /** @description The bandwidth limit, in MiB/s, shared by all migrations that leave a node. Allowed values: 0 or more. 0: unlimited. */
            migration_bandwidth_mib_s?: number | null;
            /** @description The number of connections per migration. Allowed values: 0 to 16. 0: automatic. */
            migration_channels?: number | null;
            /** @description The subnets that carry migration traffic. Allowed values: up to 16 comma-separated subnets, such as `10.0.1.0/24,fd00:1::/64`, or empty. Empty: as configured on each node. */
            migration_networks?: string | null;
            /** @description How long a migration may make no progress before it is aborted. Allowed values: 10 to 86400. */
            migration_timeout_s?: number | null;
            /** @description How migrations transfer memory. Allowed values: `tcp`, `compression`, `multichannel`, `rdma`. */
            migration_transport?: string | null;
            /** @description The maximum number of concurrent migrations to one node. Allowed values: 0 to 64. 0: automatic. */
            migrations_in_max?: number | null;
            /** @description The maximum number of concurrent migrations from one node. Allowed values: 0 to 64. 0: automatic. */
            migrations_out_max?: number | null;
            /** @description How long a quarantine lasts after the node's last loss. Allowed values: 0 to 2592000. 0: until uncordoned. */
            quarantine_s?: number | null;
            /** @description The minimum wait between fencing a lost node's disks and restarting its VM. Allowed values: 1000 to 600000. */
            settle_ms_min?: number | null;
            /** @description The number of VMs that start at once on a node. Allowed values: 0 to 1000. 0: unlimited. */
            starts_max?: number | null;
            /** @description How long deleted disks and backups stay in the trash, from which they can be restored. Allowed values: 1 to 31536000. */
            trash_retention_s?: number | null;
            /** @description The reverse proxies whose `X-Forwarded-For` header identifies the client. Allowed values: up to 32 comma-separated addresses or subnets, such as `10.0.0.5,10.0.1.0/24`, or empty. Empty: none. */
            trusted_proxies?: string | null;
            /** @description How long the uplink of a VM's bridge must be down before the VM migrates to a node where it is up, or else restarts there. Allowed values: 0 to 86400. 0: never. */
            uplink_wait_s?: number | null;
        };
        /** @description The cluster's identity providers. */
        SignInSettings: {
            /** @description Unset if there is no directory. */
            directory: components["schemas"]["DirectorySettings"] | null;
            /** @description Whether the directory has a stored `bind_password`. */
            has_bind_password: boolean;
            /** @description Whether the provider has a stored `client_secret`. */
            has_client_secret: boolean;
            /** @description Unset if the cluster has no provider. A node then uses the `[oidc]` table of its configuration file. */
            oidc: components["schemas"]["OidcSettings"] | null;
        };
        /** @description A period without notifications about alerts. */
        Silence: {
            /**
             * Format: date-time
             * @description The end of the period.
             */
            ends_at: string | null;
            /** @description The kind of alert. Empty for all kinds. */
            kind: string;
        };
        /** @description Reply to Templates.SnapshotScheduleList. */
        SnapshotScheduleListReply: {
            schedules: components["schemas"]["SnapshotScheduleView"][];
        };
        /** @description The state of one VM's scheduled snapshots. */
        SnapshotScheduleResult: {
            /** @description Why the last attempt was refused. */
            error: string;
            /**
             * Format: date-time
             * @description When the last snapshot was requested. 0 if there is none.
             */
            succeeded_at: string | null;
            vm: string;
        };
        /** @description Which VMs get snapshots, how often, and how many are kept. */
        SnapshotScheduleSpec: {
            /**
             * Format: int64
             * @description 10 seconds to 366 days.
             */
            every_s: number;
            /**
             * Format: int64
             * @description Snapshots are due at this offset from the Unix epoch, plus any number of intervals.
             */
            offset_s: number;
            /** @description Applies only to this schedule's snapshots. The rules may keep 28 together. */
            retention: components["schemas"]["Retention"] | null;
            /** @description Also every VM with one of these tags. */
            tags: string[];
            vms: string[];
        };
        /** @description Which VMs get snapshots, how often, and how many are kept. */
        SnapshotScheduleSpecInput: {
            /**
             * Format: int64
             * @description 10 seconds to 366 days.
             */
            every_s?: number;
            /**
             * Format: int64
             * @description Snapshots are due at this offset from the Unix epoch, plus any number of intervals.
             */
            offset_s?: number;
            /** @description Applies only to this schedule's snapshots. The rules may keep 28 together. */
            retention?: components["schemas"]["RetentionInput"] | null;
            /** @description Also every VM with one of these tags. */
            tags?: string[];
            vms?: string[];
        };
        /** @description A snapshot schedule and its latest results. */
        SnapshotScheduleView: {
            /** @description VMs of the definition that were deleted or moved away. They are covered again when they return. */
            absent_vms: string[];
            name: string;
            /**
             * Format: date-time
             * @description When the next snapshots are due.
             */
            next_at: string | null;
            /** @description One for each VM that the schedule covers. */
            results: components["schemas"]["SnapshotScheduleResult"][];
            spec: components["schemas"]["SnapshotScheduleSpec"] | null;
        };
        /** @description A snapshot of all disks of a VM. */
        SnapshotView: {
            /**
             * Format: date-time
             * @description When it was taken or, until then, when it was requested.
             */
            at: string | null;
            /** @description Whether it is a change tracker, which records only which blocks are written, for the next incremental backup. */
            changes_only: boolean;
            /** @description Deleted, but not merged or freed yet. Listed only by VmSnapshot with SNAPSHOT_ACTION_MEASURE. */
            deleting: boolean;
            /** @description A user's text. */
            description: string;
            /** @description The numbers of the disks that have grown since. A revert keeps their size, and zeroes the added part. */
            grown_disks: number[];
            /** Format: int64 */
            id: number;
            /** @description The numbers of the VM's disks that were added later. A revert leaves them unchanged. */
            later_disks: number[];
            /** @description Whether it includes the VM's memory. */
            memory: boolean;
            name: string;
            /** @description Whether the guest agent froze the file systems. Unset if no freeze was attempted or recorded, as for a stopped VM. */
            quiesced: boolean | null;
            /** @description Whether a revert instead gives the VM exactly the snapshot's disks and sizes, as for a replica's recovery point. */
            restores_disks: boolean;
            /** @description The schedule that took it, and that deletes it when it expires. */
            schedule: string;
            /** @description Whether it is a replica's recovery point, or was one, that may be damaged. */
            suspect: boolean;
            /** @description False while it is pending. */
            taken: boolean;
            /** @description Created for one backup or clone. */
            temporary: boolean;
            /** @description Space that its files occupy. Set only by VmSnapshot with SNAPSHOT_ACTION_MEASURE. */
            used_bytes: number | null;
        };
        /** @description The account for an SMB share or RBD pool, with exactly one secret. The cluster stores the secret encrypted, and never returns it. */
        StorageCredentialsInput: {
            /** @description For an RBD pool: the contents of a keyring file, or only the key. */
            keyring?: string;
            /** @description For an SMB share, with Kerberos: the contents of a keytab file, in Base64. */
            keytab?: string;
            /** @description For an SMB share, with NTLMv2. */
            password?: string;
            /** @description `name`, `DOMAIN\name` or `name@REALM`, or a Ceph client's name. Optional if the keytab or keyring has only one. */
            user?: string;
        };
        /** @description A node whose host serves a volume. */
        StorageServer: {
            /** @description The volume's Ceph daemons on the host, such as `mon.a`, `mgr.a` and `osd.0`. Empty for other storage. */
            daemons: string[];
            /** @description The daemons that Ceph reports as down. Empty while Ceph does not answer. */
            daemons_down: string[];
            node: string;
            /** @description Whether Baton has set Ceph's `noout` flag for the host. */
            noout: boolean;
            volume: string;
        };
        /** @description Reply to Quotas.TeamList. */
        TeamListReply: {
            /** @description Sorted by tag. */
            teams: components["schemas"]["TeamView"][];
        };
        /** @description The resources that callers who are limited to a tag may give its VMs. An empty list allows nothing. */
        TeamLists: {
            /** @description The names of networks. */
            networks: string[];
            /** @description VLANs and ranges, such as `10,20-29`. If there are any, a NIC on a network without a VLAN must select from them. */
            vlans: string;
            /** @description The names of volumes, for disks and backups. */
            volumes: string[];
        };
        /** @description The resources that callers who are limited to a tag may give its VMs. An empty list allows nothing. */
        TeamListsInput: {
            /** @description The names of networks. */
            networks?: string[];
            /** @description VLANs and ranges, such as `10,20-29`. If there are any, a NIC on a network without a VLAN must select from them. */
            vlans?: string;
            /** @description The names of volumes, for disks and backups. */
            volumes?: string[];
        };
        /** @description A tag that has lists, or to which an operator or admin is limited. */
        TeamView: {
            /** @description Unset if the team has no lists. */
            lists: components["schemas"]["TeamLists"] | null;
            tag: string;
            /** @description Whether it may use any network, bridge, VLAN and volume: it has no lists, in an upgraded cluster below format level 6. */
            unrestricted: boolean;
        };
        /** @description Reply to Admin.TokenCreate. */
        TokenCreateReply: {
            /** Format: date-time */
            expires_at: string | null;
            id: string;
            /** @description The access token, which starts with `BT1.`. It cannot be retrieved again. */
            token: string;
        };
        /** @description Reply to Admin.TokenList. */
        TokenListReply: {
            tokens: components["schemas"]["TokenView"][];
        };
        /** @description An access token, without its secret. */
        TokenView: {
            expired: boolean;
            /** Format: date-time */
            expires_at: string | null;
            id: string;
            /** @description Who created it. */
            made_by: string;
            role: string;
            /** @description Whether it is the session of a person who has signed in. Always false below format level 4. */
            session: boolean;
            /** @description The VM tags that it is limited to. Empty: no limit. */
            tags: string[];
            user: string;
        };
        /**
         * @description How a migration transfers memory. All transports use TLS.
         * @enum {string}
         */
        Transport: "usual" | "tcp" | "compression" | "multichannel" | "rdma";
        /** @description Reply to Admin.TrashList. */
        TrashListReply: {
            files: components["schemas"]["TrashedFile"][];
            /**
             * Format: int64
             * @description The setting `trash_retention_s`.
             */
            retention_s: number;
        };
        /** @description A backup's stay in the trash. */
        TrashedBackup: {
            /** Format: date-time */
            deleted_at: string | null;
            /**
             * Format: int64
             * @description The remaining time. It is updated about once an hour.
             */
            expires_in_s: number;
        };
        /** @description A file in the trash. */
        TrashedFile: {
            /** Format: date-time */
            deleted_at: string | null;
            /**
             * Format: int64
             * @description The log index of its deletion, which all disks of a deleted VM share.
             */
            deletion: number;
            /**
             * Format: int64
             * @description The approximate time until it is deleted permanently. That happens earlier if running guests need the space.
             */
            expires_in_s: number;
            path: string;
            /** @description Why it is in the trash: `vm-deleted`, `disk-replaced`, `disk-moved`, `image-deleted` or `file-deleted`; or `snapshot`, for a file that returns with the disks of its deletion. */
            reason: string;
            /** Format: int64 */
            size_bytes: number;
            /** @description The VM that owned it, or the user who deleted an orphaned file. */
            vm: string;
            volume: string;
        };
        /** @description Reply to Admin.TrustList. */
        TrustListReply: {
            clusters: components["schemas"]["TrustView"][];
        };
        /** @description A trusted cluster. */
        TrustView: {
            name: string;
            /** @description The fingerprint of its root certificate. */
            sha256: string;
        };
        /** @description The format levels of the cluster and its nodes. */
        UpgradeStatusReply: {
            /**
             * Format: int64
             * @description The highest level that all nodes support.
             */
            common: number;
            /**
             * Format: int64
             * @description The cluster's current level.
             */
            level: number;
            nodes: components["schemas"]["NodeLevels"][];
        };
        /** @description The progress of one disk of an upload. */
        UploadedDisk: {
            /**
             * Format: int64
             * @description Everything before this offset is on stable storage.
             */
            checkpoint: number;
            complete: boolean;
        };
        /** @description Reply to Accounts.UserList. */
        UserListReply: {
            users: components["schemas"]["UserView"][];
        };
        /** @description A local user. */
        UserView: {
            disabled: boolean;
            /** @description Whether the user has a second factor. */
            has_totp: boolean;
            name: string;
            /**
             * Format: int64
             * @description The number of unused recovery codes.
             */
            recovery_codes: number;
            /** @description Whether the user must have one. */
            require_totp: boolean;
            /** @description viewer, operator or admin. */
            role: string;
            /**
             * Format: int64
             * @description The number of open sessions.
             */
            sessions: number;
            /** @description If not empty, the user can access only VMs with one of these tags. */
            tags: string[];
        };
        /** @description Reply to Admin.Version. */
        VersionReply: {
            version: string;
        };
        /** @description Reply to Operations.VmApply. */
        VmApplyReply: {
            /** @description Unset in the dry run for a new VM. */
            after: components["schemas"]["VmView"] | null;
            /** @description Unset if the VM is new. */
            before: components["schemas"]["VmView"] | null;
            /** @description The disks that become larger. */
            growth: components["schemas"]["DiskGrowth"][];
            /** @description Unset in a dry run, and below level 3. */
            operation: components["schemas"]["OperationView"] | null;
        };
        /** @description Reply to Operations.VmBackupList. */
        VmBackupListReply: {
            backups: components["schemas"]["VmBackupView"][];
            next_page: string;
        };
        /** @description A VM backup. */
        VmBackupView: {
            /** @description The numbers of the disks that its schedule has left out. They are restored blank. */
            excluded_disks: number[];
            /**
             * Format: int64
             * @description The space that its own files occupy.
             */
            file_bytes: number;
            /** @description Whether it needs no other backup. */
            full: boolean;
            /** @description The ID of the key that it is encrypted with, if any. */
            key_id: string;
            /** @description With `backup`. */
            manifest_json: string;
            name: string;
            /** @description Why it cannot be restored, as far as that is known without reading its data. */
            problem: string;
            /** @description Whether the guest's file systems were frozen. Unset if no freeze was attempted, as for a stopped VM. */
            quiesced: boolean | null;
            /** @description The schedule that created it, if any. */
            schedule: string;
            /** Format: date-time */
            taken_at: string | null;
            /** @description Set if the backup is in the trash. */
            trashed: components["schemas"]["TrashedBackup"] | null;
            /** @description With `retention`: keep, needed (by a backup that is kept) or remove. */
            verdict: string;
            vm: string;
            /** @description The UUID of its VM, if the backup records it. */
            vm_uuid: string;
            /** @description A condition that does not prevent a restore, such as a date in the future. */
            warning: string;
        };
        /** @description Changes to individual fields of a VmSpec. Unset fields keep their values. */
        VmChangeInput: {
            /** @description Confirms, after a cluster recovery, that the VM's disk files belong to it and to no other VM. */
            accept_disks?: boolean;
            cpu_model?: components["schemas"]["CpuModel"] | null;
            downtime_max_ms?: number | null;
            failover?: boolean | null;
            /** @description USUAL keeps the current value. */
            hot_guest?: components["schemas"]["HotGuest"];
            memory_mib?: number | null;
            /** @description USUAL keeps the current value. */
            migration_transport?: components["schemas"]["Transport"];
            on_crash?: components["schemas"]["OnEnd"] | null;
            on_reboot?: components["schemas"]["OnEnd"] | null;
            priority?: number | null;
            vcpus?: number | null;
        };
        /** @description A VM as recorded beside its disks. Volumes have the names that this cluster uses. */
        VmDefinition: {
            /** @description The images of all its CDs. `spec` omits those that this cluster does not have. */
            cdroms: string[];
            /** @description Whether the VM had been deleted, and its disks were in the trash. */
            deleted: boolean;
            /** @description The files of former disks, which return with the snapshots that include them. */
            detached_files: string[];
            name: string;
            /** @description Why the VM cannot be created from it, and what to do. Empty if it can. */
            problem: string;
            spec: components["schemas"]["VmSpec"] | null;
        };
        /** @description Reply to Disks.VmDiskList. */
        VmDiskListReply: {
            disks: components["schemas"]["VmDiskView"][];
        };
        /** @description A disk of a VM. */
        VmDiskView: {
            /** @description False while it waits for a hot-plug or for the VM's next start. */
            attached: boolean;
            /**
             * Format: int64
             * @description The VM's revision.
             */
            defined: number;
            /** @description The image that it was created from. Empty for a blank disk, and unset if that is not known. */
            image: string | null;
            /** @description Its serial number. */
            name: string;
            /** @description Its configuration, with the size that it is growing to. */
            spec: components["schemas"]["DiskSpec"] | null;
        };
        /** @description Reply to History.VmHistory. */
        VmHistoryReply: {
            /** @description Oldest first. There are none for times at which the VM did not run. */
            samples: components["schemas"]["VmSample"][];
            /**
             * Format: int64
             * @description The interval between samples.
             */
            step_s: number;
        };
        /** @description Reply to Admin.VmList. */
        VmListReply: {
            next_page: string;
            vms: components["schemas"]["VmView"][];
        };
        /** @description Reply to Monitoring.VmLoad. */
        VmLoadReply: {
            /** @description Oldest first. There are none for times at which the VM did not run. */
            samples: components["schemas"]["LoadSample"][];
            /**
             * Format: int64
             * @description The interval between samples.
             */
            step_s: number;
        };
        /** @description Reply to Remotes.VmMigrateRemote. */
        VmMigrateRemoteReply: {
            /** @description Unset for a dry run. */
            migration: components["schemas"]["MigrationView"] | null;
            plan: components["schemas"]["RemoteMove"] | null;
        };
        /** @description Reply to Admin.VmMigrate. */
        VmMigrateReply: {
            /** @description The preflight checks, in order. */
            checks: components["schemas"]["Check"][];
            /** @description The queued migration. Unset in a dry run. */
            migration: components["schemas"]["MigrationView"] | null;
            /**
             * Format: int64
             * @description The downtime target that applies to this migration. It is not an estimate.
             */
            predicted_blackout_ms: number;
            /** @description The basis of `predicted_ms`, for display. */
            predicted_from: string;
            /**
             * Format: int64
             * @description The estimated duration.
             */
            predicted_ms: number;
            /** @description Findings that do not prevent the migration, such as a requested option that cannot be honored. */
            warnings: string[];
        };
        /** @description Request for Admin.VmMigrate. */
        VmMigrateRequestInput: {
            /**
             * Format: int64
             * @description The bandwidth limit. 0: only the node's limit applies.
             */
            bandwidth_max_bytes_s?: number;
            /**
             * Format: int64
             * @description The number of connections. 0: the cluster setting.
             */
            channels?: number;
            /**
             * Format: int64
             * @description The downtime target. 0: the VM's setting, then the cluster's.
             */
            downtime_max_ms?: number;
            /** @description Only run the checks. */
            dry_run?: boolean;
            hot_guest?: components["schemas"]["HotGuest"];
            name?: string;
            /** @description The destination node. Empty: the most suitable node. */
            to?: string;
            /** @description Migrate all disks to this volume. */
            to_volume?: string;
            transport?: components["schemas"]["Transport"];
            /** @description Also migrate the disks that the destination cannot access. */
            with_storage?: boolean;
        };
        /** @description What a real or simulated failure does to one VM. */
        VmOutcome: {
            /**
             * Format: int64
             * @description In a report: the time from the loss to its restart.
             */
            after_ms: number;
            /** @description Its new node. */
            node: string;
            /** @description For a VM of a lost node: `restarts`, `held`, `impossible` (no placement exists), `not-found` (the search gave up) or, in a report, `down`. For a VM that makes room: `migrates` or `preempted`. */
            outcome: string;
            /** @description Why it does not restart. */
            reason: string;
            vm: string;
        };
        /** @description A VM's average resource usage during one interval. */
        VmSample: {
            /**
             * Format: date-time
             * @description The time of the last measurement in the interval.
             */
            at: string | null;
            /**
             * Format: double
             * @description The time for which the VM ran, where 1 is all of its vCPUs.
             */
            cpu_use: number;
            /**
             * Format: double
             * @description The time for which the VM was ready to run but had no host CPU, on the same scale.
             */
            cpu_wait: number;
            /** Format: int64 */
            disk_read_bytes_s: number;
            /** Format: int64 */
            disk_written_bytes_s: number;
            /**
             * Format: int64
             * @description Resident memory.
             */
            memory_bytes: number;
            /** Format: int64 */
            network_received_bytes_s: number;
            /** Format: int64 */
            network_sent_bytes_s: number;
            /** @description The last node that ran the VM in the interval. */
            node: string;
        };
        /** @description A VM's configuration. docs/reference/vm-spec.md is generated from the comments of this message and those that it contains. */
        VmSpec: {
            boot: {
                /** @description Runs the self-checking test guest on the built-in VMM. It overwrites its disks. */
                "self-check": components["schemas"]["SelfCheckBoot"];
            } | {
                /** @description Boots a Linux kernel directly on the built-in VMM. */
                linux: components["schemas"]["LinuxBoot"];
            } | {
                /** @description Boots from a disk or CD through firmware, on QEMU. */
                disk: components["schemas"]["DiskBoot"];
            } | null;
            /** @description The CPU features that the guest sees. */
            cpu_model: components["schemas"]["CpuModel"];
            /** @description The disks, starting with the boot disk: up to 8, or 32 on QEMU with hardware revision 2 or later. */
            disks: components["schemas"]["DiskSpec"][];
            /** @description The downtime target of its live migrations. Default: the cluster setting. */
            downtime_max_ms: number | null;
            /** @description Restart the VM on another node when its node is lost (high availability). Default: true. */
            failover: boolean | null;
            /** @description The convergence policy, for a guest that writes memory faster than a migration can copy it. */
            hot_guest: components["schemas"]["HotGuest"];
            /**
             * Format: int64
             * @description The memory size: 16 MiB to 1 TiB. Required, unless `os_defaults` sets it.
             */
            memory_mib: number;
            /** @description How live migrations transfer its memory. */
            migration_transport: components["schemas"]["Transport"];
            /** @description The PCI slot of each of `nics` on QEMU, 0 to 7. Default: 0, 1, 2 and so on. Read only when a VM is created; after that, a NIC keeps its slot and a new one gets the lowest free slot. Needs format level 3. */
            nic_slots: number[];
            /** @description The network interfaces: up to 8. The built-in VMM allows 9 disks and NICs in total. */
            nics: components["schemas"]["NicSpec"][];
            /** @description Free text of up to 8 KiB, which anyone who can view the VM can read. Needs format level 4. */
            notes: string | null;
            /** @description The action when the guest or its VMM process crashes. */
            on_crash: components["schemas"]["OnEnd"];
            /** @description The action when the lease of the VM's node expires. */
            on_isolation: components["schemas"]["OnIsolation"];
            /** @description The action when the guest reboots. */
            on_reboot: components["schemas"]["OnEnd"];
            /** @description If present, fills unset fields from the profile of `boot.disk.os`, as `clusterctl vm create` does. Allowed only when a VM is created, and not stored. */
            os_defaults: components["schemas"]["OsDefaults"] | null;
            /** @description 0 to 1000. VMs with a higher priority are started, migrated and kept running first. Default: 500. */
            priority: number | null;
            /** @description Refuse to delete the VM. A clone is not protected. Needs format level 4. */
            protected: boolean | null;
            /** @description Pass-through LUNs and virtual Fibre Channel adapters, for a VM that boots from disk. Only an admin without tags may add them. Needs format level 4. */
            san: components["schemas"]["San"] | null;
            /** @description How drains, the load balancer and failover treat the VM. Needs level 3. */
            scheduling: components["schemas"]["SchedulingPolicy"] | null;
            /** @description Labels that access tokens and backup schedules can select. */
            tags: string[];
            /** @description The SMBIOS UUID and cloud-init instance ID. It is unique in the cluster, and the guest's never changes. Default: the VM's current one, or a random one for a new VM. Needs format level 3. */
            uuid: string | null;
            /**
             * Format: int64
             * @description The number of vCPUs: 1 to 32, or up to 256 on QEMU with hardware revision 2 or later. Required, unless `os_defaults` sets it.
             */
            vcpus: number;
            /** @description For tests: a file on the host to which the test guest's flushed sequence numbers are appended. Needs the admin role. */
            witness: string | null;
        };
        /** @description A VM's configuration. docs/reference/vm-spec.md is generated from the comments of this message and those that it contains. */
        VmSpecInput: {
            boot?: {
                /** @description Runs the self-checking test guest on the built-in VMM. It overwrites its disks. */
                "self-check": components["schemas"]["SelfCheckBootInput"];
            } | {
                /** @description Boots a Linux kernel directly on the built-in VMM. */
                linux: components["schemas"]["LinuxBootInput"];
            } | {
                /** @description Boots from a disk or CD through firmware, on QEMU. */
                disk: components["schemas"]["DiskBootInput"];
            } | null;
            /** @description The CPU features that the guest sees. */
            cpu_model?: components["schemas"]["CpuModel"];
            /** @description The disks, starting with the boot disk: up to 8, or 32 on QEMU with hardware revision 2 or later. */
            disks?: components["schemas"]["DiskSpecInput"][];
            /** @description The downtime target of its live migrations. Default: the cluster setting. */
            downtime_max_ms?: number | null;
            /** @description Restart the VM on another node when its node is lost (high availability). Default: true. */
            failover?: boolean | null;
            /** @description The convergence policy, for a guest that writes memory faster than a migration can copy it. */
            hot_guest?: components["schemas"]["HotGuest"];
            /**
             * Format: int64
             * @description The memory size: 16 MiB to 1 TiB. Required, unless `os_defaults` sets it.
             */
            memory_mib?: number;
            /** @description How live migrations transfer its memory. */
            migration_transport?: components["schemas"]["Transport"];
            /** @description The PCI slot of each of `nics` on QEMU, 0 to 7. Default: 0, 1, 2 and so on. Read only when a VM is created; after that, a NIC keeps its slot and a new one gets the lowest free slot. Needs format level 3. */
            nic_slots?: number[];
            /** @description The network interfaces: up to 8. The built-in VMM allows 9 disks and NICs in total. */
            nics?: components["schemas"]["NicSpecInput"][];
            /** @description Free text of up to 8 KiB, which anyone who can view the VM can read. Needs format level 4. */
            notes?: string | null;
            /** @description The action when the guest or its VMM process crashes. */
            on_crash?: components["schemas"]["OnEnd"];
            /** @description The action when the lease of the VM's node expires. */
            on_isolation?: components["schemas"]["OnIsolation"];
            /** @description The action when the guest reboots. */
            on_reboot?: components["schemas"]["OnEnd"];
            /** @description If present, fills unset fields from the profile of `boot.disk.os`, as `clusterctl vm create` does. Allowed only when a VM is created, and not stored. */
            os_defaults?: components["schemas"]["OsDefaultsInput"] | null;
            /** @description 0 to 1000. VMs with a higher priority are started, migrated and kept running first. Default: 500. */
            priority?: number | null;
            /** @description Refuse to delete the VM. A clone is not protected. Needs format level 4. */
            protected?: boolean | null;
            /** @description Pass-through LUNs and virtual Fibre Channel adapters, for a VM that boots from disk. Only an admin without tags may add them. Needs format level 4. */
            san?: components["schemas"]["SanInput"] | null;
            /** @description How drains, the load balancer and failover treat the VM. Needs level 3. */
            scheduling?: components["schemas"]["SchedulingPolicyInput"] | null;
            /** @description Labels that access tokens and backup schedules can select. */
            tags?: string[];
            /** @description The SMBIOS UUID and cloud-init instance ID. It is unique in the cluster, and the guest's never changes. Default: the VM's current one, or a random one for a new VM. Needs format level 3. */
            uuid?: string | null;
            /**
             * Format: int64
             * @description The number of vCPUs: 1 to 32, or up to 256 on QEMU with hardware revision 2 or later. Required, unless `os_defaults` sets it.
             */
            vcpus?: number;
            /** @description For tests: a file on the host to which the test guest's flushed sequence numbers are appended. Needs the admin role. */
            witness?: string | null;
        };
        /**
         * @description The state of a VM.
         * @enum {string}
         */
        VmState: "unknown" | "waiting" | "starting" | "running" | "migrating" | "frozen" | "refused" | "stopping" | "stopped" | "held" | "lost" | "failed" | "exported" | "paused";
        /** @description A VM's configuration and state. */
        VmView: {
            /** @description The IP addresses that the guest agent reports. */
            addresses: string[];
            /** @description Whether a guest agent responds. */
            agent: boolean;
            /**
             * Format: int64
             * @description The memory that the balloon should leave to the guest. 0: all of it.
             */
            balloon_mib: number;
            /** @description The reason for that change, such as "start" or "live migration". */
            cause: string;
            /** @description The cloud-init data for its next start, with `options` in place of the text that they generated. Unset in a list of VMs, and if the caller may not read user data. */
            cloud_init: components["schemas"]["CloudInit"] | null;
            /** @description Why that action or change failed. Otherwise empty. */
            could_not: string;
            /**
             * Format: double
             * @description Its CPU demand, where 1 is one CPU: the time that it runs or waits to run, averaged over `balance_hold_s`.
             */
            cpu_load: number;
            /**
             * Format: int64
             * @description The Raft log entry that last changed its configuration. Pass it to VmSet or VmApply to detect concurrent changes.
             */
            defined: number;
            /** @description The requested state: running or stopped. */
            desired: string;
            /** @description The lease of each disk, in the order of `spec.disks`. */
            disks: components["schemas"]["LeaseView"][];
            /** @description Identifies the current export of its disks. Unset below level 3. */
            export: number | null;
            failover: boolean;
            /**
             * Format: int64
             * @description The same for the file system freeze timeout.
             */
            freeze_timeout_s: number;
            /** @description The report of the self-checking test guest, if it runs that. */
            guest: components["schemas"]["GuestView"] | null;
            /** @description Why it is not restarted automatically. Otherwise empty. */
            held: string;
            /** @description Why a device could not be added while it runs. Otherwise empty. */
            hotplug_failure: string;
            /** @description The changes in `next` that are being applied while it runs, as "disk VOLUME:FILE" or "nic MAC". A removal is listed until the guest releases the device. */
            hotplugging: string[];
            /** Format: int64 */
            id: number;
            /** @description The disks that still depend on an image. Unset if there are none. */
            image_disks: components["schemas"]["ImageDisks"] | null;
            /** @description Set if the guest runs but lacks something that it needs, such as an uplink: the cause. Only VmList reports it. */
            impaired: string | null;
            /** Format: int64 */
            memory_mib: number;
            /** @description The node that still holds part of its memory (post-copy). Otherwise empty. */
            memory_on: string;
            /** @description Its queued or active migration, if any. */
            migration: components["schemas"]["MigrationView"] | null;
            /**
             * Format: int64
             * @description The process ID of its monitor on `node`.
             */
            monitor_pid: number;
            name: string;
            /** @description Its configuration from the next start on, if that differs from `spec`. */
            next: components["schemas"]["VmSpec"] | null;
            /** @description The node that owns it. Empty if there is none. */
            node: string;
            /**
             * Format: int64
             * @description The physical address width. 0: QEMU's default.
             */
            phys_bits: number;
            /** @description The progress of creating or growing the disk files of a stopped VM. Empty when that has ended. */
            preparing: string;
            /** Format: int64 */
            priority: number;
            /** @description The QEMU CPU model of its last start. Empty: all features of its node. */
            qemu_cpu: string;
            /** @description The mitigation flags added to that model. */
            qemu_cpu_flags: string[];
            /** @description The features that were removed from that model. */
            qemu_cpu_removed: string[];
            /** @description Set if the VM is a replica, which cannot be started or changed: the cluster that has its primary. */
            replica_of: string | null;
            /** @description The snapshot whose memory it resumes from at the next start. */
            resumes_from: string;
            /** @description The last error of an operation that the VM's node keeps retrying, such as a start, resize or snapshot. Otherwise empty. */
            retrying: string;
            /** @description The snapshot that its disks revert to at the next start. */
            reverts_to: string;
            /** @description Its last run ended in a power-off because the guest did not shut down in time. */
            shutdown_timed_out: boolean;
            /**
             * Format: int64
             * @description The shutdown timeout in effect, with the default applied. 0 unless it runs on QEMU.
             */
            shutdown_timeout_s: number;
            /**
             * Format: int64
             * @description The Raft log entry that last changed its ownership.
             */
            since_index: number;
            /** @description Oldest first. */
            snapshots: components["schemas"]["SnapshotView"][];
            /** @description Its current configuration. */
            spec: components["schemas"]["VmSpec"] | null;
            /**
             * Format: int64
             * @description For a QEMU guest: the Raft log entry that last started it. A migration does not count as a start.
             */
            started: number;
            state: components["schemas"]["VmState"];
            /** @description Why the guest is waiting for storage, such as a full or read-only volume, and what to do. Otherwise empty. */
            storage_says: string;
            /**
             * Format: int64
             * @description Its current fencing token.
             */
            token: number;
            /** @description Whether its last run or export may have ended without flushing its disks. Unset while it has an owner. */
            unflushed: boolean | null;
            /** @description Why a stopped VM's disk files are missing or smaller than requested, and what to do. Empty while `preparing` is set. */
            unprepared: string;
            /** Format: int64 */
            vcpus: number;
            /** @description Conditions that degrade the VM, each with its remedy. Those about other nodes are omitted from a list of all VMs. */
            warnings: string[];
            /** @description Whether the last power action or CD change is still pending. */
            wish_waits: boolean;
            /** @description The port names that its Fibre Channel adapters use: `a` or `b`. Unset without adapters. */
            wwpn_set: string | null;
        };
        /** @description Request for Admin.VolumeAdd. */
        VolumeAddRequestInput: {
            /** @description Required for an SMB share or RBD pool. */
            credentials?: components["schemas"]["StorageCredentialsInput"] | null;
            /** @description Only probe the volume. */
            dry_run?: boolean;
            /** @description For a server without TLS for MOUNT: send one unencrypted MOUNT request now, and record the root file handle. */
            mount_in_clear?: boolean;
            name?: string;
            /** @description The nodes that can access the volume. Empty: all nodes. */
            nodes?: string[];
            /** @description Declare that the storage's write cache survives a power failure. Otherwise, a volume whose flushes are too fast to have stored anything is refused. */
            protected_cache?: boolean;
            /** @description The nodes whose hosts serve the volume, such as an NFS server. Not for an RBD pool, whose nodes Ceph reports. */
            served_by?: string[];
            /** @description The CA certificates (PEM) for the server. If set, all connections require TLS. */
            tls_ca?: string;
            /** @description The location of an NFS export (`nfs:`), an SMB share (`smb:`), an RBD pool (`rbd:`), a shared LUN (`lun:`), a directory (`dir:`) or a block device (`dev:`), as for `clusterctl volume add`. */
            url?: string;
        };
        /** @description A file on a volume. */
        VolumeFile: {
            path: string;
            /** Format: int64 */
            size_bytes: number;
            state: components["schemas"]["FileState"];
            /**
             * Format: int64
             * @description The fencing token that is set on it. 0: none.
             */
            token: number;
            /** @description The VM that owns or owned it, or the image. */
            vm: string;
        };
        /** @description Reply to Admin.VolumeFiles. */
        VolumeFilesReply: {
            definitions: components["schemas"]["VmDefinition"][];
            files: components["schemas"]["VolumeFile"][];
            /**
             * Format: int64
             * @description With `measure`: its free space.
             */
            free_bytes: number;
            /** @description With `definitions`: the images that this cluster does not have. VolumeFileLeave with `keep` registers one. One that had been deleted, moved or replaced has the state TRASHED. */
            images: components["schemas"]["VolumeFile"][];
            /** @description With `definitions`: the unused files that an unfinished copy has left. */
            incomplete: string[];
            next_page: string;
            /** @description With `definitions`: the other clusters that own VMs on the volume, by remote name or ID. */
            other_owners: string[];
            /**
             * Format: int64
             * @description With `measure`: the volume's size.
             */
            size_bytes: number;
            /** @description With `definitions`: the files that a stored definition assigns to an existing VM, whose record lacks them. */
            unattached: components["schemas"]["VolumeFile"][];
            /**
             * Format: int64
             * @description With `measure`: the space that the files in `paths` occupy together.
             */
            used_bytes: number;
        };
        /** @description Reply to History.VolumeHistory. */
        VolumeHistoryReply: {
            /** @description Oldest first. There are none for times at which no node reached the volume. */
            samples: components["schemas"]["VolumeSample"][];
            /**
             * Format: int64
             * @description The interval between samples.
             */
            step_s: number;
        };
        /** @description Reply to Admin.VolumeList. */
        VolumeListReply: {
            /**
             * Format: int64
             * @description The uid that must own the root directory of an NFS export. Set even if there are no volumes.
             */
            owner_uid: number;
            volumes: components["schemas"]["VolumeView"][];
        };
        /** @description A volume's average space and I/O during one interval. */
        VolumeSample: {
            /**
             * Format: date-time
             * @description The time of the last measurement in the interval.
             */
            at: string | null;
            /** Format: int64 */
            read_bytes_s: number;
            /**
             * Format: double
             * @description Completed requests per second.
             */
            read_iops: number;
            /** @description The mean duration of a request. Unset if none was completed. */
            read_latency_us: number | null;
            /**
             * Format: int64
             * @description 0 if the size is unknown.
             */
            size_bytes: number;
            /** Format: int64 */
            used_bytes: number;
            /** Format: double */
            write_iops: number;
            write_latency_us: number | null;
            /** Format: int64 */
            written_bytes_s: number;
        };
        /**
         * @description The health of a volume.
         * @enum {string}
         */
        VolumeState: "unknown" | "healthy" | "read-only" | "unreachable";
        /** @description A volume's configuration and state. */
        VolumeView: {
            /** @description Whether it belongs to the cluster in `shared_with`. */
            borrowed: boolean;
            /** @description Unset unless it is an RBD pool for which Ceph has answered. */
            ceph: components["schemas"]["CephStatus"] | null;
            /** @description How a lost owner is kept from writing: `gid-token`, `smb-session` or `rbd-blocklist` (by the server), `scsi-pr` (by SCSI reservations), `time` (by timeouts and watchdogs) or `none`. */
            fence_class: string;
            /** Format: int64 */
            free_bytes: number;
            /** Format: int64 */
            id: number;
            /** @description The checks and actions that its Ceph key does not permit, for display. */
            key_limits: string[];
            /**
             * Format: int64
             * @description The number of storage leases on it.
             */
            leases: number;
            name: string;
            /** @description The nodes that can access it. Empty: all nodes. */
            nodes: string[];
            /** @description Nodes that have lost their storage path and use redirected I/O. */
            redirected: components["schemas"]["RedirectedNode"][];
            /** @description The result of the probe or fencing test, for display. */
            report: string;
            /** @description The nodes whose hosts serve it. Empty for external storage. */
            served_by: components["schemas"]["StorageServer"][];
            /**
             * Format: int64
             * @description The wait after fencing for writes that the server had already accepted.
             */
            settle_ms: number;
            /** @description The other clusters that may use it. */
            shared_with: string[];
            /** Format: int64 */
            size_bytes: number;
            state: components["schemas"]["VolumeState"];
            /** @description Whether all connections to its server use TLS. */
            tls: boolean;
            /**
             * Format: int64
             * @description The most space that emptying its trash would free. Sparse files free less.
             */
            trash_bytes: number;
            url: string;
            uuid: string;
        };
        /** @description Reply to Admin.Why. */
        WhyReply: {
            /** @description The events that led to the current state. */
            chain: components["schemas"]["EventView"][];
            /** @description The candidates or conditions that were evaluated. */
            considered: components["schemas"]["Check"][];
            /** @description What happens next, or what to do. May be empty. */
            next: string;
            object: string;
            summary: string;
        };
    };
    responses: {
        /** @description The request was refused, or failed. */
        Error: {
            headers: {
                [name: string]: unknown;
            };
            content: {
                "application/json": components["schemas"]["Error"];
            };
        };
    };
    parameters: {
        /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
        "Idempotency-Key": string;
        /** @description The VM's ETag. The request fails with 412 if the VM has changed. */
        "If-Match": string;
        /** @description `*`: the request fails with 412 if the object exists. */
        "If-None-Match": string;
        /** @description Resume after the event with this ID. */
        "Last-Event-ID": string;
        /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
        clear: string;
        /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
        fields: string;
        /** @description Why the change is made, for events and the audit log. */
        reason: string;
        /** @description Return the node's last known state without asking a quorum. */
        stale_ok: boolean;
        /** @description How long to wait. */
        timeout_s: number;
    };
    requestBodies: never;
    headers: never;
    pathItems: never;
}
export type $defs = Record<string, never>;
export interface operations {
    AuditList: {
        parameters: {
            query?: {
                since_ms?: number;
                actor?: string;
                object?: string;
                limit?: number;
                person?: string;
                token?: string;
                kind?: string;
                page_token?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["AuditListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupKeyList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupKeyListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupKeyAdd: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description 256 random bits, as 64 hexadecimal digits. Keep a copy outside the cluster. */
                    backup_key?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupKeyView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupKeyRemove: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmBackupList: {
        parameters: {
            query?: {
                from?: string;
                vm?: string;
                backup?: string;
                retention_last?: number;
                retention_daily?: number;
                retention_weekly?: number;
                retention_monthly?: number;
                page_token?: string;
                trashed?: boolean;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmBackupListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmBackupDelete: {
        parameters: {
            query?: {
                volume?: string;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupFilesList: {
        parameters: {
            query?: {
                session?: string;
                file_system?: string;
                path?: string;
                page_token?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupFilesListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupFilesRead: {
        parameters: {
            query?: {
                session?: string;
                file_system?: string;
                path?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
            };
            header?: never;
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The file. A response that is shorter than its `Content-Length` has failed. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/octet-stream": string;
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupFilesOpen: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The key of an encrypted backup, if the cluster does not have it. */
                    backup_key?: string;
                    /** @description The volume that holds it or, for administrators, the URL of another cluster's volume. */
                    from?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupFilesSession"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmRestore: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The key of an encrypted backup, if the cluster does not store it. Needs format level 4. */
                    backup_key?: string;
                    /** @description Keep the NICs connected, and keep all tags, although the original VM still exists. Default: such a copy is disconnected, and has only the tags of teams. */
                    connect?: boolean;
                    /** @description The volume that holds it or, for administrators, the URL of another cluster's volume. Empty for an upload. */
                    from?: string;
                    /** @description Replace the disks and hardware of the stopped VM `name`, which keeps its identity. Its disks and snapshots go to the trash, and the new ones are on the same volumes by default. Needs format level 4. */
                    in_place?: boolean;
                    /** @description Default: the VM's name in the backup. Under another name, the VM gets a new UUID and MAC addresses. */
                    name?: string;
                    /** @description Also use the space that is reserved for guests and the trash. Administrators only. Needs format level 6. */
                    skip_space_check?: boolean;
                    start?: boolean;
                    /** @description The volume for all disks. Default: the volumes named in the backup. */
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmBackupUndelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmBackupVerify: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    from?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BalanceStatus: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BalancePlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BalanceRun: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Only return the plan. */
                    dry_run?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BalancePlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BalanceRemote: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Remotes, by name or cluster ID. This cluster always takes part, and may be listed. */
                    clusters?: string[];
                    dry_run?: boolean;
                    mapping?: components["schemas"]["RemoteMappingInput"] | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemotePlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    CaShow: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CaShowReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    CaRotate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Create the issuing key on this node without waiting for the Raft log. For use when expired certificates prevent a quorum. */
                    recover?: boolean;
                    /** @description The key from ClusterInit, or from the last root rotation. */
                    recovery_key?: string;
                    /** @description Also create a new root. All access tokens must then be recreated. */
                    root?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CaRotateReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ClusterStatus: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ClusterStatusReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupCreate: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupRead: {
        parameters: {
            query?: {
                offset?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupReadReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupVerify: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupVerifyReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    Capacity: {
        parameters: {
            query?: {
                vcpus?: number;
                memory_mib?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CapacityReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    CpuReport: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Up to 16 hosts to preview, each as the output of `vmm --qemu-facts qemu-system-x86_64 kvm`. */
                    with_hosts?: string[];
                    /** @description Nodes to leave out. */
                    without_nodes?: string[];
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CpuReportReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    PlanExport: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["PlanExportReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ClusterResume: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ClusterShutdown: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    AlertSilence: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description The length of the silence, at most a day. 0 ends it.
                     */
                    duration_s?: number;
                    /** @description The kind of alert, such as `node-lost`. Empty for all kinds. */
                    kind?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    UpgradeStatus: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UpgradeStatusReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    UpgradeFinalize: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UpgradeStatusReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    EventList: {
        parameters: {
            query?: {
                since_ms?: number;
                object?: string;
                severity?: string;
                kind_prefix?: string;
                after_index?: number;
                after_sequence?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": {
                        events: components["schemas"]["EventView"][];
                    };
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    EventWatch: {
        parameters: {
            query?: {
                since_ms?: number;
                object?: string;
                severity?: string;
                kind_prefix?: string;
                after_index?: number;
                after_sequence?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
            };
            header?: {
                /** @description Resume after the event with this ID. */
                "Last-Event-ID"?: components["parameters"]["Last-Event-ID"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Server-sent events, each with one EventView as its data. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "text/event-stream": string;
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    HaStatus: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["HaStatusReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    HaArm: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    HaDisarm: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description The time until failover arms itself again, at most a day.
                     */
                    duration_s?: number;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    HaSimulate: {
        parameters: {
            query?: {
                nodes?: string[];
                domains?: string[];
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["HaSimulateReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImageListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImageView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageUpload: {
        parameters: {
            query?: {
                volume?: string;
                kind?: components["schemas"]["ImageKind"];
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description `*`: the request fails with 412 if the object exists. */
                "If-None-Match"?: components["parameters"]["If-None-Match"];
            };
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/octet-stream": string;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImageView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageDelete: {
        parameters: {
            query?: {
                purge?: boolean;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageDownload: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The file's SHA-256 or SHA-512: `sha256:HEX`, `sha512:HEX` or only the digits. Optional. */
                    checksum?: string;
                    kind?: components["schemas"]["ImageKind"];
                    /** @description An HTTP or HTTPS URL without a user name or password. */
                    url?: string;
                    /** @description The volume for the image. */
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageCreate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description The disk's present number, from 0.
                     */
                    disk?: number;
                    /** @description The snapshot to copy. Default: the VM's present state. */
                    snapshot?: string;
                    /** @description The VM to copy. */
                    vm?: string;
                    /** @description The volume for the image. Default: the disk's. */
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageMove: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The destination. */
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ImageVerify: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImageProgress"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    JoinTokenList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["JoinTokenListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeAdd: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The only node name that the token admits. */
                    name?: string;
                    /** @description voter, learner or witness. */
                    role?: string;
                    /**
                     * Format: int64
                     * @description The token's lifetime. 0: the default.
                     */
                    ttl_s?: number;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeAddReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    JoinTokenRevoke: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    LeaseList: {
        parameters: {
            query?: {
                vm?: string;
                page_size?: number;
                page_token?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["LeaseListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MailGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MailView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MailSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Unset fields keep their values; see `Change.clear`. Without this and `password`, the settings are removed. */
                    mail: components["schemas"]["MailSettingsInput"] | null;
                    /** @description The password of `user`. If unset, the stored one is kept, provided that only the sender and the recipients change. */
                    password?: string | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MailView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MailDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MailView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MailTest: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MailTestReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MigrationList: {
        parameters: {
            query?: {
                all?: boolean;
                vm?: string;
                page_size?: number;
                page_token?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MigrationGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MigrationCancel: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MigrationLimit: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description 0: only the node's limit applies.
                     */
                    bandwidth_max_bytes_s?: number;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MigrationResolve: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Keep it although its disks are not known to be complete. */
                    force?: boolean;
                    /** @description Whether this cluster keeps the VM. Otherwise it gives the VM up. */
                    keep?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    MigrationWatch: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
            };
            header?: never;
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Server-sent events, each with one MigrationView as its data. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "text/event-stream": string;
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NetworkList: {
        parameters: {
            query?: {
                check?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NetworkListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NetworkGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                network: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Network"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NetworkSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description `*`: the request fails with 412 if the object exists. */
                "If-None-Match"?: components["parameters"]["If-None-Match"];
            };
            path: {
                network: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["NetworkInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NetworkDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                network: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeRemove: {
        parameters: {
            query?: {
                force?: boolean;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeCheck: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeCheckReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeConfirmOff: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeCordon: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeDrainStatus: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DrainStatus"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeDrain: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Drain even if the cluster would lose its quorum without the nodes. */
                    allow_quorum_loss?: boolean;
                    /**
                     * Format: int64
                     * @description The time after which the drain stops waiting for migrations. 0: never.
                     */
                    deadline_s?: number;
                    /** @description Only return the plan. */
                    dry_run?: boolean;
                    /** @description Further nodes to drain in the same plan. */
                    other_nodes?: string[];
                    /** @description At the deadline, shut the remaining VMs down and restart them elsewhere. Otherwise they stay. */
                    shutdown_at_deadline?: boolean;
                    /** @description Also migrate disks that no other node can access. */
                    with_storage?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DrainPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeDrainRemote: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Drain even if the cluster would lose its quorum without the node. */
                    allow_quorum_loss?: boolean;
                    dry_run?: boolean;
                    mapping?: components["schemas"]["RemoteMappingInput"] | null;
                    remote?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemotePlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeHistory: {
        parameters: {
            query?: {
                range_s?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeHistoryReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeLabel: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The keys to remove. */
                    remove?: string[];
                    /** @description The labels to add or replace. */
                    set?: {
                        [key: string]: string;
                    };
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeRename: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Let other nodes take this node's former names, which otherwise keep selecting its fence agent. */
                    free_old_names?: boolean;
                    /** @description The new name. It may be the current one. */
                    new_name?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    NodeUncordon: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Also migrate back the VMs that the node's last drain moved away. */
                    failback?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeUncordonReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    OperationList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    OperationGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    OperationCancel: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    OperationWait: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
                /** @description How long to wait. */
                timeout_s?: components["parameters"]["timeout_s"];
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    OperationWatch: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Server-sent events, each with one OperationView as its data. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "text/event-stream": string;
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    QuotaList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["QuotaListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    QuotaSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                tag: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["QuotaInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    QuotaDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                tag: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RemoteList: {
        parameters: {
            query?: {
                local_only?: boolean;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemoteListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RemoteAdd: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    allowance?: components["schemas"]["AllowanceInput"] | null;
                    /** @description This cluster's name for the other one. */
                    name?: string;
                    /** @description The other cluster's pairing token. Empty to issue one. */
                    token?: string;
                    /**
                     * Format: int64
                     * @description The lifetime of an issued token. 0: one hour.
                     */
                    ttl_s?: number;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemoteAddReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RemoteRemove: {
        parameters: {
            query?: {
                force?: boolean;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                remote: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RemoteSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                remote: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["AllowanceInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeAddShared: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                remote: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["VolumeAddRequestInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaList: {
        parameters: {
            query?: {
                vm?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaCreate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                    mapping?: components["schemas"]["RemoteMappingInput"] | null;
                    /** @description The name of a single VM there. Empty: the same. */
                    new_name?: string;
                    remote?: string;
                    selection?: components["schemas"]["ReplicaSelectionInput"] | null;
                    sending?: components["schemas"]["ReplicaSendingInput"] | null;
                    /** @description The remote's volume for the disks without a mapping. */
                    to_volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                    selection?: components["schemas"]["ReplicaSelectionInput"] | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaFailover: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                    point?: components["schemas"]["ReplicaPointChoiceInput"] | null;
                    selection?: components["schemas"]["ReplicaSelectionInput"] | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                    /** @description Allow a lower `keep` that permanently deletes recovery points. */
                    prune?: boolean;
                    retention?: components["schemas"]["ReplicaRetentionInput"] | null;
                    selection?: components["schemas"]["ReplicaSelectionInput"] | null;
                    sending?: components["schemas"]["ReplicaSendingInput"] | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaSwitch: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Withdraw a switch that has not been committed, and start its guests again. */
                    cancel?: boolean;
                    dry_run?: boolean;
                    selection?: components["schemas"]["ReplicaSelectionInput"] | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaTest: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                    point?: components["schemas"]["ReplicaPointChoiceInput"] | null;
                    selection?: components["schemas"]["ReplicaSelectionInput"] | null;
                    /** @description Start each clone as soon as it is complete. */
                    start?: boolean;
                    /** @description The clones' volume. Empty: that of each disk. */
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ReplicaVerify: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    selection?: components["schemas"]["ReplicaSelectionInput"] | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReplicaPlan"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RuleList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RuleListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RuleGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                rule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Rule"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RuleSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description `*`: the request fails with 412 if the object exists. */
                "If-None-Match"?: components["parameters"]["If-None-Match"];
            };
            path: {
                rule: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["RuleInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RuleDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                rule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ScheduleList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ScheduleListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ScheduleGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                schedule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ScheduleView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ScheduleSet: {
        parameters: {
            query?: {
                prune?: boolean;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description `*`: the request fails with 412 if the object exists. */
                "If-None-Match"?: components["parameters"]["If-None-Match"];
            };
            path: {
                schedule: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["ScheduleSpecInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    ScheduleDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                schedule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SessionGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SessionView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SessionCreate: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    token: string;
                } | {
                    code: string;
                } | {
                    /** @description A one-time code or a recovery code, if the user has a second factor. */
                    code?: string;
                    /** @description Replaces a local user's password, and ends the user's other sessions. */
                    new_password?: string;
                    password: string;
                    /** @description Asks for the secret of a new second factor. */
                    set_up_totp?: boolean;
                    /** @description The current one-time code for `totp_secret`. */
                    totp_code?: string;
                    /** @description The `totp_secret` of the previous reply. */
                    totp_secret?: string;
                    /** @description `user`, or for a directory also `DOMAIN\user` or `user@domain`. */
                    user: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SessionView"] & {
                        /** @description After a second factor was set up: codes that each replace it once. They are shown only here. */
                        recovery_codes?: string[];
                    };
                };
            };
            /** @description The password is correct. Repeat the request with `code`, or with `totp_secret` and `totp_code`. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": {
                        /** @enum {string} */
                        step: "code" | "totp";
                        /** @description With `totp`: the secret for an authenticator app, in Base32. */
                        totp_secret: string;
                        /** @description With `totp`: the same as an `otpauth://` URI. */
                        totp_uri: string;
                    };
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SessionDelete: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description The session has ended. */
            204: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SessionHandover: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": {
                        /** @description Continues the session once, at `URL/#/sign-in?code=CODE`. Null if it was used, or if only this node knows the session. */
                        code: string | null;
                        /** @description The other nodes, those that are up first. */
                        nodes: {
                            /** @description The node. */
                            name: string;
                            /** @description Its console. */
                            url: string;
                        }[];
                        /** @description The login name. */
                        person: string | null;
                        /** @enum {string|null} */
                        realm: "local" | "directory" | "oidc" | "token" | "socket" | null;
                    };
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SessionMethods: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": {
                        /** @description The name of the OIDC provider, if there is one. */
                        oidc: string | null;
                        /** @description Whether the cluster has local users or a directory. */
                        password: boolean;
                    };
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SettingsGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Settings"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SettingsSet: {
        parameters: {
            query?: {
                prune?: boolean;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["SettingsInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Settings"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SignInSettingsGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SignInSettings"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    DirectorySet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The password of `bind_user`. Unset keeps the stored one, unless the servers, their authorities or the account change. */
                    bind_password?: string | null;
                    /** @description Without this and `bind_password`, the directory is removed, which ends its users' sessions. */
                    directory: components["schemas"]["DirectorySettingsInput"] | null;
                    /** @description Saves the settings even if no server accepts them. */
                    skip_check?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SignInSettings"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    DirectoryDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SignInSettings"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    DirectoryCheck: {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description A user to look up. No password is needed. */
                    user?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DirectoryCheckReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    OidcSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Empty for a public client. Unset keeps the stored secret, unless the issuer, its authorities or the client change. */
                    client_secret?: string | null;
                    /** @description Without this and `client_secret`, the provider is removed. A change of the issuer, the client or the groups ends its users' sessions. */
                    oidc: components["schemas"]["OidcSettingsInput"] | null;
                    /** @description Saves the settings even if the provider does not answer. */
                    skip_check?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SignInSettings"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    OidcDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SignInSettings"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotScheduleList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SnapshotScheduleListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotScheduleGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                schedule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SnapshotScheduleView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotScheduleSet: {
        parameters: {
            query?: {
                prune?: boolean;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description `*`: the request fails with 412 if the object exists. */
                "If-None-Match"?: components["parameters"]["If-None-Match"];
            };
            path: {
                schedule: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["SnapshotScheduleSpecInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotScheduleDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                schedule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TeamList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TeamListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TeamSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                tag: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["TeamListsInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TeamDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                tag: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TokenList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TokenListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TokenCreate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description viewer, operator or admin. */
                    role?: string;
                    /** @description Limit the token to VMs with one of these tags. Empty: no limit. */
                    tags?: string[];
                    /**
                     * Format: int64
                     * @description The token's lifetime. 0: the default.
                     */
                    ttl_s?: number;
                    /** @description The person or program that will use the token. */
                    user?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TokenCreateReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TokenRevoke: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TrashList: {
        parameters: {
            query?: {
                volume?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TrashListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TrashEmpty: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Delete only this file. */
                    path?: string | null;
                    /**
                     * Format: int64
                     * @description Spare the files whose `deletion` is higher. 0: spare none.
                     */
                    through?: number;
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TrashRestore: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description Selects one of several deleted VMs of that name. 0: the latest.
                     */
                    deletion?: number;
                    /** @description Another name for the restored VM. */
                    new_name?: string;
                    path?: string;
                    /** @description The name of a deleted VM. */
                    vm?: string;
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TrustList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TrustListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TrustAdd: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Its root certificate. */
                    root_pem?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    TrustRemove: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    UserList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UserListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    UserAdd: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Up to 63 letters, digits, dots, hyphens and underscores. Case is ignored. */
                    name?: string;
                    /** @description 12 to 256 characters. */
                    password?: string;
                    /** @description Whether the user must set up a second factor at the next sign-in. */
                    require_totp?: boolean;
                    /** @description viewer, operator or admin. */
                    role?: string;
                    /** @description If not empty, the user can access only VMs with one of these tags. */
                    tags?: string[];
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UserView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    UserRemove: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                user: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    UserSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                user: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Removes all tags, which gives access to all VMs. */
                    clear_tags?: boolean;
                    disabled?: boolean | null;
                    /** @description Replaces the password. This also removes the second factor, which the old password protects; the user must then set up another. */
                    password?: string | null;
                    /** @description Whether the user must have a second factor. */
                    require_totp?: boolean | null;
                    /** @description Removes the second factor and the recovery codes. */
                    reset_totp?: boolean;
                    /** @description viewer, operator or admin. */
                    role?: string | null;
                    /** @description Replaces the tags, unless it is empty. */
                    tags?: string[];
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UserView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    Version: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VersionReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmList: {
        parameters: {
            query?: {
                page_size?: number;
                page_token?: string;
                tags?: string[];
                uuid?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmCreate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    name?: string;
                    spec?: components["schemas"]["VmSpecInput"] | null;
                    /** @description Also start the VM. */
                    start?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            201: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmApply: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description The VM's ETag. The request fails with 412 if the VM has changed. */
                "If-Match"?: components["parameters"]["If-Match"];
                /** @description `*`: the request fails with 412 if the object exists. */
                "If-None-Match"?: components["parameters"]["If-None-Match"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description If set, the VM must still have this `VmView.defined`. */
                    defined?: number | null;
                    /** @description Allow `spec.disks` to omit disks that the VM has. They are detached, and their files are kept. */
                    detach_disks?: boolean;
                    /** @description Only return the result. */
                    dry_run?: boolean;
                    /** @description Unset fields keep their values; see `Change.clear`. Disks without a path and NICs without a MAC address match existing ones by serial, slot, network or order. */
                    spec?: components["schemas"]["VmSpecInput"] | null;
                    /** @description Whether a new VM starts. */
                    start?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmApplyReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmDelete: {
        parameters: {
            query?: {
                keep_disks?: boolean;
                purge?: boolean;
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description The VM's ETag. The request fails with 412 if the VM has changed. */
                "If-Match"?: components["parameters"]["If-Match"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description The VM's ETag. The request fails with 412 if the VM has changed. */
                "If-Match"?: components["parameters"]["If-Match"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description With `spec`: the VmView.defined on which it is based. The request fails if the VM has changed since.
                     */
                    defined?: number;
                    /** @description Allow `spec.disks` to omit disks that the VM has. They are detached, and their files are kept. */
                    detach_disks?: boolean;
                    /** @description Only return the result. */
                    dry_run?: boolean;
                    /** @description The new name. Empty: unchanged. */
                    rename?: string;
                    /** @description Changes the configuration, if set. Unset fields keep their values; see `Change.clear`. */
                    spec?: components["schemas"]["VmSpecInput"] | null;
                    /** @description Individual changes, applied after `spec`. */
                    vm?: components["schemas"]["VmChangeInput"] | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmBackupCreate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Start a new chain. */
                    full?: boolean;
                    /** @description Empty if the caller writes the backup. */
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmBackupPrune: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    retention?: components["schemas"]["RetentionInput"] | null;
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotCancelRevert: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmClone: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description New cloud-init data. Without user data, keys or a password, the copy keeps the original's user data. It never keeps the original's network configuration. */
                    cloud_init?: components["schemas"]["CloudInitInput"] | null;
                    /** @description Keep the NICs connected, and keep all tags. Default: a copy without cloud-init data is disconnected. */
                    connect?: boolean;
                    /** @description The name of the copy. */
                    name?: string;
                    /** @description Give the copy no tags. */
                    no_tags?: boolean;
                    /** @description Also start the copy. */
                    start?: boolean;
                    /** @description The copy's tags. Default: the original's, or only those of teams if the copy is disconnected. */
                    tags?: string[];
                    /** @description The volume for all disks. Default: each disk's own. */
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmConsole: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description A WebSocket with binary messages. */
            101: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmDiskList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmDiskListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmDiskGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                vm: string;
                disk: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmDiskView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmDiskSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
                /** @description Omitted fields keep their values, and an empty value clears one. For clients that cannot send an empty value: clear these comma-separated fields, or with `*` all that the body omits. */
                clear?: components["parameters"]["clear"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description The VM's ETag. The request fails with 412 if the VM has changed. */
                "If-Match"?: components["parameters"]["If-Match"];
                /** @description `*`: the request fails with 412 if the object exists. */
                "If-None-Match"?: components["parameters"]["If-None-Match"];
            };
            path: {
                vm: string;
                disk: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["DiskSpecInput"];
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmApplyReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmDiskDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
                /** @description The VM's ETag. The request fails with 412 if the VM has changed. */
                "If-Match"?: components["parameters"]["If-Match"];
            };
            path: {
                vm: string;
                disk: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmApplyReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmResize: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
                disk: number;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description The new size. Disks cannot shrink.
                     */
                    size_bytes?: number;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmForget: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmHistory: {
        parameters: {
            query?: {
                range_s?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmHistoryReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmLoad: {
        parameters: {
            query?: {
                range_s?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmLoadReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmMigrate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /**
                     * Format: int64
                     * @description The bandwidth limit. 0: only the node's limit applies.
                     */
                    bandwidth_max_bytes_s?: number;
                    /**
                     * Format: int64
                     * @description The number of connections. 0: the cluster setting.
                     */
                    channels?: number;
                    /**
                     * Format: int64
                     * @description The downtime target. 0: the VM's setting, then the cluster's.
                     */
                    downtime_max_ms?: number;
                    /** @description Only run the checks. */
                    dry_run?: boolean;
                    hot_guest?: components["schemas"]["HotGuest"];
                    /** @description The destination node. Empty: the most suitable node. */
                    to?: string;
                    /** @description Migrate all disks to this volume. */
                    to_volume?: string;
                    transport?: components["schemas"]["Transport"];
                    /** @description Also migrate the disks that the destination cannot access. */
                    with_storage?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmMigrateReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmMigrateRemote: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    mapping?: components["schemas"]["RemoteMappingInput"] | null;
                    /** @description `to` and `to_volume` name a node and a volume of the remote. */
                    migration?: components["schemas"]["VmMigrateRequestInput"] | null;
                    /** @description The VM's name there. Empty: the same. */
                    new_name?: string;
                    remote?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmMigrateRemoteReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmMoveDisks: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                    volume?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmPause: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmPrepare: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmReboot: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmReset: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmResume: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmScreen: {
        parameters: {
            query?: never;
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description A WebSocket with binary messages. */
            101: {
                headers: {
                    [name: string]: unknown;
                };
                content?: never;
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmShutdown: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description After the timeout, power the VM off instead of failing. */
                    force?: boolean;
                    /**
                     * Format: int64
                     * @description 1 second to 1 day.
                     */
                    timeout_s?: number;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotCreate: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
                snapshot: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description When taking a snapshot: its description, of up to 512 bytes. Needs format level 4. */
                    description?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotDelete: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
                snapshot: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotDescribe: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
                snapshot: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Up to 512 bytes. Empty removes the description. */
                    description?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotCreateWithMemory: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
                snapshot: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description When taking a snapshot: its description, of up to 512 bytes. Needs format level 4. */
                    description?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotResume: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
                snapshot: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    SnapshotRevert: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
                snapshot: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmStart: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Start the VM on this node, if the node can run it. Empty: the most suitable node. */
                    node?: string;
                    /** @description Start it even if that uses the capacity reserved for failover. Needs the admin role. */
                    skip_admission?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmStop: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Power off immediately, without waiting for the guest or its storage. */
                    force?: boolean;
                    /** @description Overrides the VM's shutdown timeout for this stop: 1 to 86400. Ignored below level 3. */
                    timeout_s?: number | null;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmUnlink: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": Record<string, never>;
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeList: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeListReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeAdd: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Required for an SMB share or RBD pool. */
                    credentials?: components["schemas"]["StorageCredentialsInput"] | null;
                    /** @description Only probe the volume. */
                    dry_run?: boolean;
                    /** @description For a server without TLS for MOUNT: send one unencrypted MOUNT request now, and record the root file handle. */
                    mount_in_clear?: boolean;
                    name?: string;
                    /** @description The nodes that can access the volume. Empty: all nodes. */
                    nodes?: string[];
                    /** @description Declare that the storage's write cache survives a power failure. Otherwise, a volume whose flushes are too fast to have stored anything is refused. */
                    protected_cache?: boolean;
                    /** @description The nodes whose hosts serve the volume, such as an NFS server. Not for an RBD pool, whose nodes Ceph reports. */
                    served_by?: string[];
                    /** @description The CA certificates (PEM) for the server. If set, all connections require TLS. */
                    tls_ca?: string;
                    /** @description The location of an NFS export (`nfs:`), an SMB share (`smb:`), an RBD pool (`rbd:`), a shared LUN (`lun:`), a directory (`dir:`) or a block device (`dev:`), as for `clusterctl volume add`. */
                    url?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeGet: {
        parameters: {
            query?: {
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeRemove: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeSet: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Accept a new address that lacks images, retained files or files in the trash. */
                    abandon_missing_files?: boolean;
                    /** @description Attach the volume to all nodes, including future ones. */
                    all_nodes?: boolean;
                    /** @description Whether the storage compresses or deduplicates data, so that a copy is not refused for the size of its source. It cannot be combined with other changes. Needs format level 6. */
                    compresses?: boolean | null;
                    /** @description New credentials for an SMB share or RBD pool. Its VMs may keep running. */
                    credentials?: components["schemas"]["StorageCredentialsInput"] | null;
                    /** @description Record that no node serves the volume. */
                    external?: boolean;
                    /** @description Send one unencrypted MOUNT request, and store the root file handle in the URL. */
                    mount_in_clear?: boolean;
                    /** @description The nodes that reach the volume from now on. It cannot be combined with other changes. Empty: no change. */
                    nodes?: string[];
                    /** @description Whether the storage's write cache survives a power failure. It cannot be combined with other changes. Needs format level 6. */
                    protected_cache?: boolean | null;
                    /** @description The nodes whose hosts serve the volume from now on. It cannot be combined with other changes. Empty: no change. */
                    served_by?: string[];
                    /** @description The CA certificates for the server, in PEM. Default: the current ones, unless the URL has `tls=off`. */
                    tls_ca?: string;
                    /** @description The new address, in the format of VolumeAddRequest. Empty: change only the credentials. */
                    url?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    BackupKeyUse: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The ID of a stored key, or `none` to turn encryption off. */
                    id?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeCheck: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description Return the measured fence class and settle time without recording them. Nodes that lack format level 4 ignore this. */
                    dry_run?: boolean;
                    /** @description Run many takeovers under load, to detect rare failures. Takes about a minute. */
                    thorough?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeFiles: {
        parameters: {
            query?: {
                page_size?: number;
                page_token?: string;
                definitions?: boolean;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeFilesReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeFileLeave: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description True retains the file; false moves it to the trash. */
                    keep?: boolean;
                    path?: string;
                    /** @description Delete the file permanently instead of moving it to the trash. */
                    purge?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeHistory: {
        parameters: {
            query?: {
                range_s?: number;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeHistoryReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VmBackupPurge: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The names of up to 256 backups of one VM. */
                    backups?: string[];
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            /** @description The operation has started. `Location` is its path. */
            202: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    VolumeShare: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description End it without asking the remote. */
                    force?: boolean;
                    /** @description The remote's name, or the cluster ID of a former remote. */
                    remote?: string;
                    /** @description End the sharing. The remote must have removed the volume. */
                    unshare?: boolean;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    RemoteTakeOver: {
        parameters: {
            query?: {
                /** @description Why the change is made, for events and the audit log. */
                reason?: components["parameters"]["reason"];
            };
            header?: {
                /** @description A repeated request with the same key returns the first result. At most 128 bytes. */
                "Idempotency-Key"?: components["parameters"]["Idempotency-Key"];
            };
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    /** @description The names of the VMs to take over. Default: all that the lost cluster has on the volume. */
                    only?: string[];
                    /** @description The lost cluster, by its name as a remote or its ID. It must not be reachable. */
                    remote?: string;
                };
            };
        };
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
    Why: {
        parameters: {
            query?: {
                object?: string;
                not_on?: string;
                /** @description Return the node's last known state without asking a quorum. */
                stale_ok?: components["parameters"]["stale_ok"];
                /** @description Return only these comma-separated fields, such as `vms.name,vms.state`. */
                fields?: components["parameters"]["fields"];
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description Success. */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["WhyReply"];
                };
            };
            503: components["responses"]["Error"];
            "4XX": components["responses"]["Error"];
        };
    };
}
