// Generated from docs/openapi.json by `npm run generate`. Do not edit.
export interface paths {
    "/v1/session": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get: operations["SessionGet"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/version": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get: operations["Version"];
        put?: never;
        post?: never;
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
        get: operations["ClusterStatus"];
        put?: never;
        post?: never;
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
        get: operations["Capacity"];
        put?: never;
        post?: never;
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
        get: operations["PlanExport"];
        put?: never;
        post?: never;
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
        post: operations["UpgradeFinalize"];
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
        get: operations["SettingsGet"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch: operations["SettingsSet"];
        trace?: never;
    };
    "/v1/nodes": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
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
        get: operations["NodeGet"];
        put?: never;
        post?: never;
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
        get: operations["NodeCheck"];
        put?: never;
        post?: never;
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
        get: operations["NodeDrainStatus"];
        put?: never;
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
        post: operations["NodeDrainRemote"];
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
        post: operations["NodeUncordon"];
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
        post: operations["NodeConfirmOff"];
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
        patch: operations["NodeLabel"];
        trace?: never;
    };
    "/v1/join-tokens": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get: operations["JoinTokenList"];
        put?: never;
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
        delete: operations["JoinTokenRevoke"];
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
        get: operations["VmList"];
        put?: never;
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
        get: operations["VmGet"];
        put: operations["VmApply"];
        post?: never;
        delete: operations["VmDelete"];
        options?: never;
        head?: never;
        patch: operations["VmSet"];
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
        post: operations["VmStop"];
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
        post: operations["VmShutdown"];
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
        post: operations["VmPause"];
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
        post: operations["VmResume"];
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
        post: operations["VmReset"];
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
        post: operations["VmReboot"];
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
        post: operations["VmMoveDisks"];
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
        post: operations["VmClone"];
        delete?: never;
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
        post: operations["VmResize"];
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
        get: operations["VmLoad"];
        put?: never;
        post?: never;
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
        get: operations["VmConsole"];
        put?: never;
        post?: never;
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
        get: operations["VmScreen"];
        put?: never;
        post?: never;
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
        put: operations["SnapshotCreate"];
        post?: never;
        delete: operations["SnapshotDelete"];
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
        put: operations["SnapshotCreateWithMemory"];
        post?: never;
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
        post: operations["SnapshotRevert"];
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
        post: operations["SnapshotResume"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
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
        post: operations["VmBackupPrune"];
        delete?: never;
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
        get: operations["VmBackupList"];
        put?: never;
        post?: never;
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
        post: operations["VmBackupVerify"];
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
        post: operations["VmRestore"];
        delete?: never;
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
        get?: never;
        put: operations["ScheduleSet"];
        post?: never;
        delete: operations["ScheduleDelete"];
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
        get: operations["MigrationGet"];
        put?: never;
        post?: never;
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
        get: operations["MigrationWatch"];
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
        post: operations["MigrationResolve"];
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
        get: operations["OperationGet"];
        put?: never;
        post?: never;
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
        get: operations["OperationWatch"];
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
        post: operations["OperationCancel"];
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
        get: operations["VolumeList"];
        put?: never;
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
        get: operations["VolumeGet"];
        put?: never;
        post?: never;
        delete: operations["VolumeRemove"];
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
        post: operations["VolumeCheck"];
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
        post: operations["VolumeShare"];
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
        post: operations["VolumeFileLeave"];
        delete?: never;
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
        get: operations["LeaseList"];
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
        get?: never;
        put: operations["ImageUpload"];
        post?: never;
        delete: operations["ImageDelete"];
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
        post: operations["ImageVerify"];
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
        get?: never;
        put: operations["NetworkSet"];
        post?: never;
        delete: operations["NetworkDelete"];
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
        get?: never;
        put: operations["RuleSet"];
        post?: never;
        delete: operations["RuleDelete"];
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
        post: operations["BalanceRemote"];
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
        get: operations["HaStatus"];
        put?: never;
        post?: never;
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
        get: operations["HaSimulate"];
        put?: never;
        post?: never;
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
        post: operations["HaDisarm"];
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
        post: operations["HaArm"];
        delete?: never;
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
        get: operations["RemoteList"];
        put?: never;
        post: operations["RemoteAdd"];
        delete?: never;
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
        put: operations["RemoteSet"];
        post?: never;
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
        delete: operations["RemoteRemove"];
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
        post: operations["VolumeAddShared"];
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
        get: operations["EventWatch"];
        put?: never;
        post?: never;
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
        get: operations["Why"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/audit": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get: operations["AuditList"];
        put?: never;
        post?: never;
        delete?: never;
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
        get: operations["TokenList"];
        put?: never;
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
        delete: operations["TokenRevoke"];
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
        post: operations["CaRotate"];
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
        put: operations["TrustAdd"];
        post?: never;
        delete: operations["TrustRemove"];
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
        get: operations["BackupList"];
        put?: never;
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
        post: operations["BackupVerify"];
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
        SessionView: {
            user: string;
            role: string;
            tags: string[];
            token_id: string;
            expires_at: string | null;
        };
        VersionReply: {
            version: string;
        };
        ClusterStatusReply: {
            cluster_id: string;
            name: string;
            version: string;
            node: string;
            quorum: boolean;
            leader: string;
            term: number;
            applied_index: number;
            commit_index: number;
            voters: string[];
            learners: string[];
            nodes_up: number;
            nodes_all: number;
            vms_running: number;
            vms_all: number;
            volumes: number;
            leases_held: number;
            migrations_active: number;
            migrations_queued: number;
            memory_mib: number;
            memory_committed_mib: number;
            cpus: number;
            vcpus_committed: number;
            token_last: number;
            alerts: components["schemas"]["Alert"][];
            tolerates_one_loss: boolean;
            tolerates_why_not: string;
        };
        Alert: {
            kind: string;
            text: string;
            since_at: string | null;
        };
        CapacityReply: {
            footprint_mib: number;
            with_reserve: number;
            without_reserve: number;
            nodes: {
                [key: string]: number;
            };
        };
        PlanExportReply: {
            json: string;
        };
        UpgradeStatusReply: {
            level: number;
            common: number;
            nodes: components["schemas"]["NodeLevels"][];
        };
        NodeLevels: {
            node: string;
            version: string;
            oldest: number;
            newest: number;
            state: components["schemas"]["NodeState"];
        };
        /** @enum {string} */
        NodeState: "unknown" | "joining" | "up" | "suspect" | "draining" | "drained" | "leaving" | "lost" | "quarantined";
        Settings: {
            heartbeat_ms: number | null;
            freeze_ms: number | null;
            lost_ms: number | null;
            migrations_out_max: number | null;
            migrations_in_max: number | null;
            downtime_max_ms: number | null;
            migration_channels: number | null;
            migration_timeout_s: number | null;
            memory_reserve_mib: number | null;
            cpu_overcommit: number | null;
            settle_ms_min: number | null;
            balance_auto: boolean | null;
            balance_level: string | null;
            balance_interval_s: number | null;
            balance_cooldown_s: number | null;
            drain_tries_max: number | null;
            crashes_max: number | null;
            losses_max: number | null;
            backup_every_h: number | null;
            backups_kept: number | null;
            backup_volume: string | null;
            hot_guest: string | null;
            migration_transport: string | null;
            migration_bandwidth_mib_s: number | null;
            migration_networks: string | null;
            admission_policy: string | null;
            admission_nodes: number | null;
            admission_domain: boolean | null;
            balance_hold_s: number | null;
            starts_max: number | null;
            quarantine_s: number | null;
        };
        SettingsInput: {
            heartbeat_ms?: number | null;
            freeze_ms?: number | null;
            lost_ms?: number | null;
            migrations_out_max?: number | null;
            migrations_in_max?: number | null;
            downtime_max_ms?: number | null;
            migration_channels?: number | null;
            migration_timeout_s?: number | null;
            memory_reserve_mib?: number | null;
            cpu_overcommit?: number | null;
            settle_ms_min?: number | null;
            balance_auto?: boolean | null;
            balance_level?: string | null;
            balance_interval_s?: number | null;
            balance_cooldown_s?: number | null;
            drain_tries_max?: number | null;
            crashes_max?: number | null;
            losses_max?: number | null;
            backup_every_h?: number | null;
            backups_kept?: number | null;
            backup_volume?: string | null;
            hot_guest?: string | null;
            migration_transport?: string | null;
            migration_bandwidth_mib_s?: number | null;
            migration_networks?: string | null;
            admission_policy?: string | null;
            admission_nodes?: number | null;
            admission_domain?: boolean | null;
            balance_hold_s?: number | null;
            starts_max?: number | null;
            quarantine_s?: number | null;
        };
        NodeListReply: {
            nodes: components["schemas"]["NodeView"][];
        };
        NodeView: {
            id: number;
            name: string;
            address: string;
            role: string;
            state: components["schemas"]["NodeState"];
            leader: boolean;
            vms: number;
            cpus: number;
            vcpus_committed: number;
            memory_mib: number;
            memory_committed_mib: number;
            migrations_in: number;
            migrations_out: number;
            lease_slack_ms: number;
            version: string;
            cpu_model: string;
            cpu_vendor: string;
            incarnation: string;
            cpu_load: number;
            note: string;
            migration_transport: components["schemas"]["Transport"];
            serves: string[];
            qemu: string;
            labels: {
                [key: string]: string;
            };
        };
        /** @enum {string} */
        Transport: "usual" | "tcp" | "compression" | "multichannel" | "rdma";
        Done: {
            log_index: number;
        };
        NodeCheckReply: {
            node: string;
            checks: components["schemas"]["Finding"][];
            monitors: components["schemas"]["MonitorCheck"][];
        };
        Finding: {
            name: string;
            state: components["schemas"]["FindingState"];
            detail: string;
            try: string;
        };
        /** @enum {string} */
        FindingState: "unknown" | "ok" | "warning" | "failed";
        MonitorCheck: {
            vm: string;
            pid: number;
            measures: components["schemas"]["MeasureView"][];
        };
        MeasureView: {
            name: string;
            applied: boolean;
            detail: string;
        };
        DrainStatus: {
            node: string;
            state: components["schemas"]["DrainState"];
            machines: number;
            gone: number;
            moving: components["schemas"]["MigrationView"][];
            waiting: string[];
            stuck: components["schemas"]["DrainMove"][];
            elapsed_ms: number;
            longest_blackout_us: number;
            power_off: string;
            stranded: string[];
            returning: string[];
            shut_down: number;
        };
        /** @enum {string} */
        DrainState: "not-draining" | "draining" | "drained" | "incomplete";
        MigrationView: {
            id: string;
            vm: string;
            from: string;
            to: string;
            state: components["schemas"]["MigrationState"];
            stage: string;
            reason: string;
            cause: string;
            actor: string;
            round: number;
            memory_total_bytes: number;
            remaining_bytes: number;
            sent_bytes: number;
            rate_bytes_s: number;
            dirty_bytes_s: number;
            predicted_blackout_us: number;
            queued_at: string | null;
            started_at: string | null;
            ended_at: string | null;
            token_before: number;
            token_after: number;
            cutover_index: number;
            total_us: number;
            blackout_us: number;
            parts: components["schemas"]["Part"][];
            rounds: components["schemas"]["RoundView"][];
            cancellable: boolean;
            measured: boolean;
            same_host: boolean;
            claim_us: number;
            commit_us: number;
            why_stopped_copying: string;
            pages: number;
            zero_pages: number;
            slowed_percent: number;
            transport: components["schemas"]["Transport"];
            links_lost: number;
            link_away: boolean;
            disks: components["schemas"]["DiskCopyView"] | null;
            in_place: boolean;
            remote: string;
            stopped: boolean;
            unfinished: boolean;
            obstacle: string;
        };
        /** @enum {string} */
        MigrationState: "unknown" | "queued" | "active" | "cut-over" | "aborted";
        Part: {
            name: string;
            us: number;
        };
        RoundView: {
            number: number;
            pages: number;
            zero_pages: number;
            bytes: number;
            duration_us: number;
            dirty_pages_after: number;
        };
        DiskCopyView: {
            total_bytes: number;
            left_bytes: number;
            rate_bytes_s: number;
            mirrored: boolean;
            held_back_us: number;
        };
        DrainMove: {
            vm: string;
            how: string;
            to: string;
            predicted_ms: number;
            predicted_blackout_ms: number;
            why: string;
        };
        DrainPlan: {
            node: string;
            moves: components["schemas"]["DrainMove"][];
            predicted_ms: number;
            cannot_move: number;
            started: boolean;
            predicted_from: string;
            power_off: string;
            warnings: string[];
            predicted_min_ms: number;
            predicted_max_ms: number;
            making_room: components["schemas"]["DrainMove"][];
            others: components["schemas"]["DrainPlan"][];
        };
        RemoteMappingInput: {
            with_storage?: boolean;
            volumes?: {
                [key: string]: string;
            };
            networks?: {
                [key: string]: string;
            };
        };
        RemotePlan: {
            moves: components["schemas"]["RemoteMove"][];
            clusters: components["schemas"]["ClusterShare"][];
        };
        RemoteMove: {
            vm: string;
            remote: string;
            node: string;
            stopped: boolean;
            memory_mib: number;
            copied_bytes: number;
            mappings: string[];
            warnings: string[];
            problem: string;
            migration: string;
        };
        ClusterShare: {
            name: string;
            cluster_id: string;
            before_permille: number;
            after_permille: number;
        };
        NodeUncordonReply: {
            failback: components["schemas"]["DrainMove"][];
        };
        JoinTokenListReply: {
            tokens: components["schemas"]["JoinTokenView"][];
        };
        JoinTokenView: {
            id: string;
            node: string;
            role: string;
            expires_at: string | null;
            made_by: string;
            state: components["schemas"]["JoinTokenState"];
        };
        /** @enum {string} */
        JoinTokenState: "waiting" | "used" | "expired";
        NodeAddReply: {
            id: string;
            line: string;
            expires_at: string | null;
            notice: string;
        };
        PageInput: {
            size?: number;
            token?: string;
        };
        VmListReply: {
            vms: components["schemas"]["VmView"][];
            next_page: string;
        };
        VmView: {
            id: number;
            name: string;
            state: components["schemas"]["VmState"];
            node: string;
            vcpus: number;
            memory_mib: number;
            token: number;
            since_index: number;
            cause: string;
            desired: string;
            held: string;
            disks: components["schemas"]["LeaseView"][];
            priority: number;
            failover: boolean;
            migration: components["schemas"]["MigrationView"] | null;
            guest: components["schemas"]["GuestView"] | null;
            spec: components["schemas"]["VmSpec"] | null;
            monitor_pid: number;
            cpu_load: number;
            storage_says: string;
            retrying: string;
            memory_on: string;
            snapshots: components["schemas"]["SnapshotView"][];
            reverts_to: string;
            resumes_from: string;
            next: components["schemas"]["VmSpec"] | null;
            defined: number;
            wish_waits: boolean;
            could_not: string;
            agent: boolean;
            addresses: string[];
            qemu_cpu: string;
            qemu_cpu_flags: string[];
            phys_bits: number;
            shutdown_timed_out: boolean;
            shutdown_timeout_s: number;
            freeze_timeout_s: number;
            balloon_mib: number;
            started: number;
            export: number | null;
            hotplugging: string[];
            hotplug_failure: string;
        };
        /** @enum {string} */
        VmState: "unknown" | "waiting" | "starting" | "running" | "migrating" | "frozen" | "refused" | "stopping" | "stopped" | "held" | "lost" | "failed" | "exported" | "paused";
        LeaseView: {
            vm: string;
            holder: string;
            token: number;
            state: components["schemas"]["LeaseState"];
            expires_in_ms: number;
            volume: string;
            path: string;
            size_bytes: number;
            grows_to: number;
        };
        /** @enum {string} */
        LeaseState: "unowned" | "held" | "frozen";
        GuestView: {
            steps: number;
            flushed: number;
            found_at_boot: number;
            memory_checks: number;
            disk_checks: number;
            errors: number;
            error: string;
            longest_gap_us: number;
        };
        VmSpec: {
            vcpus: number;
            memory_mib: number;
            boot: null | {
                "self-check": components["schemas"]["SelfCheckBoot"];
            } | {
                linux: components["schemas"]["LinuxBoot"];
            } | {
                disk: components["schemas"]["DiskBoot"];
            };
            disks: components["schemas"]["DiskSpec"][];
            nics: components["schemas"]["NicSpec"][];
            priority: number | null;
            failover: boolean | null;
            on_isolation: components["schemas"]["OnIsolation"];
            on_reboot: components["schemas"]["OnEnd"];
            on_crash: components["schemas"]["OnEnd"];
            downtime_max_ms: number | null;
            witness: string | null;
            tags: string[];
            hot_guest: components["schemas"]["HotGuest"];
            migration_transport: components["schemas"]["Transport"];
            cpu_model: components["schemas"]["CpuModel"];
            uuid: string | null;
            nic_slots: number[];
            os_defaults: components["schemas"]["OsDefaults"] | null;
            scheduling: components["schemas"]["SchedulingPolicy"] | null;
        };
        SelfCheckBoot: {
            working_set_mib: number;
            dirty_mib_s: number;
            overwrite_disks: boolean;
        };
        LinuxBoot: {
            kernel: string;
            initrd: string | null;
            cmdline: string;
        };
        DiskBoot: {
            firmware: components["schemas"]["Firmware"];
            cloud_init: components["schemas"]["CloudInit"] | null;
            os: components["schemas"]["Os"];
            tpm: boolean;
            local_time: boolean;
            vsock: boolean;
            cdroms: string[];
            cdrom_first: boolean;
            machine_type: string | null;
            cpu: string | null;
            firmware_image: string | null;
            hardware_revision: number | null;
            flash_kib: number | null;
            shutdown_timeout_s: number | null;
            freeze_timeout_s: number | null;
        };
        /** @enum {string} */
        Firmware: "bios" | "uefi" | "uefi-secure";
        CloudInit: {
            user_data: string;
            network_config: string;
            options: components["schemas"]["CloudInitOptions"] | null;
        };
        CloudInitOptions: {
            ssh_keys: string[];
            user: string;
            addresses: string[];
            gateways: string[];
            dns: string[];
        };
        /** @enum {string} */
        Os: "linux" | "windows-11" | "windows-2025" | "other";
        DiskSpec: {
            volume: string;
            path: string;
            size_bytes: number;
            image: string;
            existing: boolean;
            bus: components["schemas"]["Bus"];
            slot: number | null;
        };
        /** @enum {string} */
        Bus: "virtio" | "scsi" | "sata" | "nvram";
        NicSpec: {
            bridge: string;
            mac: string;
            vlan: number | null;
            model: components["schemas"]["NicModel"];
            mtu: number | null;
            mac_generated: boolean;
        };
        /** @enum {string} */
        NicModel: "virtio" | "e1000e";
        /** @enum {string} */
        OnIsolation: "freeze" | "run-until-fenced";
        /** @enum {string} */
        OnEnd: "restart" | "stop";
        /** @enum {string} */
        HotGuest: "usual" | "slow" | "leave" | "stop" | "post-copy";
        /** @enum {string} */
        CpuModel: "common" | "host";
        OsDefaults: {
            except: string[];
        };
        SchedulingPolicy: {
            drain: string | null;
            auto_migrate: boolean | null;
            preemptible: boolean | null;
            start_order: number | null;
            ready: string | null;
            ready_delay_s: number | null;
            ready_timeout_s: number | null;
        };
        SnapshotView: {
            id: number;
            name: string;
            temporary: boolean;
            at: string | null;
            taken: boolean;
            quiesced: boolean | null;
            changes_only: boolean;
            memory: boolean;
            used_bytes: number | null;
            deleting: boolean;
        };
        VmSpecInput: {
            vcpus?: number;
            memory_mib?: number;
            boot?: null | {
                "self-check": components["schemas"]["SelfCheckBootInput"];
            } | {
                linux: components["schemas"]["LinuxBootInput"];
            } | {
                disk: components["schemas"]["DiskBootInput"];
            };
            disks?: components["schemas"]["DiskSpecInput"][];
            nics?: components["schemas"]["NicSpecInput"][];
            priority?: number | null;
            failover?: boolean | null;
            on_isolation?: components["schemas"]["OnIsolation"];
            on_reboot?: components["schemas"]["OnEnd"];
            on_crash?: components["schemas"]["OnEnd"];
            downtime_max_ms?: number | null;
            witness?: string | null;
            tags?: string[];
            hot_guest?: components["schemas"]["HotGuest"];
            migration_transport?: components["schemas"]["Transport"];
            cpu_model?: components["schemas"]["CpuModel"];
            uuid?: string | null;
            nic_slots?: number[];
            os_defaults?: components["schemas"]["OsDefaultsInput"] | null;
            scheduling?: components["schemas"]["SchedulingPolicyInput"] | null;
        };
        SelfCheckBootInput: {
            working_set_mib?: number;
            dirty_mib_s?: number;
            overwrite_disks?: boolean;
        };
        LinuxBootInput: {
            kernel?: string;
            initrd?: string | null;
            cmdline?: string;
        };
        DiskBootInput: {
            firmware?: components["schemas"]["Firmware"];
            cloud_init?: components["schemas"]["CloudInitInput"] | null;
            os?: components["schemas"]["Os"];
            tpm?: boolean;
            local_time?: boolean;
            vsock?: boolean;
            cdroms?: string[];
            cdrom_first?: boolean;
            machine_type?: string | null;
            cpu?: string | null;
            firmware_image?: string | null;
            hardware_revision?: number | null;
            flash_kib?: number | null;
            shutdown_timeout_s?: number | null;
            freeze_timeout_s?: number | null;
        };
        CloudInitInput: {
            user_data?: string;
            network_config?: string;
            options?: components["schemas"]["CloudInitOptionsInput"] | null;
        };
        CloudInitOptionsInput: {
            ssh_keys?: string[];
            user?: string;
            addresses?: string[];
            gateways?: string[];
            dns?: string[];
        };
        DiskSpecInput: {
            volume?: string;
            path?: string;
            size_bytes?: number;
            image?: string;
            existing?: boolean;
            bus?: components["schemas"]["Bus"];
            slot?: number | null;
        };
        NicSpecInput: {
            bridge?: string;
            mac?: string;
            vlan?: number | null;
            model?: components["schemas"]["NicModel"];
            mtu?: number | null;
            mac_generated?: boolean;
        };
        OsDefaultsInput: {
            except?: string[];
        };
        SchedulingPolicyInput: {
            drain?: string | null;
            auto_migrate?: boolean | null;
            preemptible?: boolean | null;
            start_order?: number | null;
            ready?: string | null;
            ready_delay_s?: number | null;
            ready_timeout_s?: number | null;
        };
        VmApplyReply: {
            before: components["schemas"]["VmView"] | null;
            after: components["schemas"]["VmView"] | null;
            growth: components["schemas"]["DiskGrowth"][];
            operation: components["schemas"]["OperationView"] | null;
        };
        DiskGrowth: {
            path: string;
            from_bytes: number;
            to_bytes: number;
        };
        OperationView: {
            id: string;
            kind: string;
            state: string;
            vm: string;
            description: string;
            actor: string;
            node: string;
            started_at: string | null;
            ended_at: string | null;
            done_bytes: number;
            total_bytes: number;
            attempts: number;
            summary: string;
            error: string;
            error_code: string;
            backup: string;
            warnings: string[];
            transfer: components["schemas"]["ClientTransfer"] | null;
        };
        ClientTransfer: {
            uploads: components["schemas"]["UploadedDisk"][];
            vm_id: string;
            snapshot: string;
            tracker: string;
            earlier_trackers: string[];
            backed_up: components["schemas"]["BackedUpDisk"][];
        };
        UploadedDisk: {
            checkpoint: number;
            complete: boolean;
        };
        BackedUpDisk: {
            disk: number;
            file: string;
            file_bytes: number;
            copied_bytes: number;
            checksum: string;
            based_on: string | null;
        };
        VmChangeInput: {
            vcpus?: number | null;
            memory_mib?: number | null;
            priority?: number | null;
            failover?: boolean | null;
            on_reboot?: components["schemas"]["OnEnd"] | null;
            on_crash?: components["schemas"]["OnEnd"] | null;
            downtime_max_ms?: number | null;
            hot_guest?: components["schemas"]["HotGuest"];
            migration_transport?: components["schemas"]["Transport"];
            cpu_model?: components["schemas"]["CpuModel"] | null;
            accept_disks?: boolean;
        };
        VmMigrateReply: {
            migration: components["schemas"]["MigrationView"] | null;
            checks: components["schemas"]["Check"][];
            predicted_ms: number;
            predicted_blackout_ms: number;
            predicted_from: string;
            warnings: string[];
        };
        Check: {
            name: string;
            passed: boolean;
            detail: string;
        };
        VmMigrateRequestInput: {
            name?: string;
            to?: string;
            channels?: number;
            bandwidth_max_bytes_s?: number;
            downtime_max_ms?: number;
            dry_run?: boolean;
            hot_guest?: components["schemas"]["HotGuest"];
            transport?: components["schemas"]["Transport"];
            with_storage?: boolean;
            to_volume?: string;
        };
        VmMigrateRemoteReply: {
            plan: components["schemas"]["RemoteMove"] | null;
            migration: components["schemas"]["MigrationView"] | null;
        };
        VmLoadReply: {
            samples: components["schemas"]["LoadSample"][];
            step_s: number;
        };
        LoadSample: {
            at: string | null;
            node: string;
            cpu_load: number;
            memory_bytes: number;
            disk_read_bytes_s: number;
            disk_written_bytes_s: number;
            network_received_bytes_s: number;
            network_sent_bytes_s: number;
        };
        VmConsoleOutput: {
            data: string;
            taken: number | null;
            position: number;
        };
        VmDisksOutput: {
            data: string;
        };
        RetentionInput: {
            last?: number;
            daily?: number;
            weekly?: number;
            monthly?: number;
        };
        VmBackupListReply: {
            backups: components["schemas"]["VmBackupView"][];
            next_page: string;
        };
        VmBackupView: {
            name: string;
            vm: string;
            taken_at: string | null;
            full: boolean;
            file_bytes: number;
            quiesced: boolean | null;
            schedule: string;
            problem: string;
            verdict: string;
            manifest_json: string;
        };
        ScheduleListReply: {
            schedules: components["schemas"]["ScheduleView"][];
        };
        ScheduleView: {
            name: string;
            spec: components["schemas"]["ScheduleSpec"] | null;
            next_at: string | null;
            results: components["schemas"]["ScheduleResult"][];
        };
        ScheduleSpec: {
            vms: string[];
            tags: string[];
            volume: string;
            every_s: number;
            offset_s: number;
            retention: components["schemas"]["Retention"] | null;
        };
        Retention: {
            last: number;
            daily: number;
            weekly: number;
            monthly: number;
        };
        ScheduleResult: {
            vm: string;
            succeeded_at: string | null;
            error: string;
            overdue: boolean;
        };
        ScheduleSpecInput: {
            vms?: string[];
            tags?: string[];
            volume?: string;
            every_s?: number;
            offset_s?: number;
            retention?: components["schemas"]["RetentionInput"] | null;
        };
        MigrationListReply: {
            migrations: components["schemas"]["MigrationView"][];
            next_page: string;
        };
        OperationListReply: {
            operations: components["schemas"]["OperationView"][];
        };
        VolumeListReply: {
            volumes: components["schemas"]["VolumeView"][];
            owner_uid: number;
        };
        VolumeView: {
            id: number;
            name: string;
            url: string;
            fence_class: string;
            settle_ms: number;
            state: components["schemas"]["VolumeState"];
            size_bytes: number;
            free_bytes: number;
            leases: number;
            nodes: string[];
            report: string;
            uuid: string;
            tls: boolean;
            redirected: components["schemas"]["RedirectedNode"][];
            shared_with: string[];
            borrowed: boolean;
        };
        /** @enum {string} */
        VolumeState: "unknown" | "healthy" | "read-only" | "unreachable";
        RedirectedNode: {
            node: string;
            through: string;
            since_ms: number;
        };
        VolumeFilesReply: {
            files: components["schemas"]["VolumeFile"][];
            next_page: string;
            definitions: components["schemas"]["VmDefinition"][];
        };
        VolumeFile: {
            path: string;
            size_bytes: number;
            token: number;
            state: components["schemas"]["FileState"];
            vm: string;
        };
        /** @enum {string} */
        FileState: "unknown" | "disk" | "kept" | "deleting" | "image" | "temporary";
        VmDefinition: {
            name: string;
            spec: components["schemas"]["VmSpec"] | null;
            problem: string;
        };
        LeaseListReply: {
            leases: components["schemas"]["LeaseView"][];
            next_page: string;
        };
        ImageListReply: {
            images: components["schemas"]["ImageView"][];
        };
        ImageView: {
            name: string;
            volume: string;
            path: string;
            size_bytes: number;
            at: string | null;
            sha256: string;
            kind: components["schemas"]["ImageKind"];
        };
        /** @enum {string} */
        ImageKind: "disk" | "iso" | "firmware";
        ImageBeginsInput: {
            name?: string;
            volume?: string;
            size_bytes?: number;
            as_disk?: boolean;
            from?: components["schemas"]["VmBackupRequestInput"] | null;
            kind?: components["schemas"]["ImageKind"];
        };
        VmBackupRequestInput: {
            name?: string;
            snapshot?: string;
            since?: string;
            disk?: number;
            offset?: number;
        };
        ImageProgress: {
            bytes: number;
            image: components["schemas"]["ImageView"] | null;
        };
        NetworkListReply: {
            networks: components["schemas"]["Network"][];
            warnings: string[];
        };
        Network: {
            name: string;
            bridge: string;
            vlan: number | null;
            elsewhere: {
                [key: string]: string;
            };
            vms: number;
        };
        NetworkInput: {
            name?: string;
            bridge?: string;
            vlan?: number | null;
            elsewhere?: {
                [key: string]: string;
            };
            vms?: number;
        };
        RuleListReply: {
            rules: components["schemas"]["Rule"][];
        };
        Rule: {
            name: string;
            kind: components["schemas"]["RuleKind"];
            vms: string[];
            nodes: string[];
            soft: boolean;
            tags: string[];
            labels: {
                [key: string]: string;
            };
            by_domain: boolean;
            violations: string[];
        };
        /** @enum {string} */
        RuleKind: "unknown" | "affinity" | "anti-affinity" | "possible-owners" | "preferred-owners";
        RuleInput: {
            name?: string;
            kind?: components["schemas"]["RuleKind"];
            vms?: string[];
            nodes?: string[];
            soft?: boolean;
            tags?: string[];
            labels?: {
                [key: string]: string;
            };
            by_domain?: boolean;
            violations?: string[];
        };
        BalancePlan: {
            automatic: boolean;
            level: string;
            imbalance_before: number;
            imbalance_after: number;
            moves: components["schemas"]["BalanceMove"][];
            left_alone: components["schemas"]["BalanceMove"][];
            verdict: string;
            started: boolean;
        };
        BalanceMove: {
            vm: string;
            from: string;
            to: string;
            gain: number;
            cost_ms: number;
            why: string;
        };
        HaStatusReply: {
            armed: boolean;
            rearms_at: string | null;
            pending_nodes: string[];
            admission_policy: string;
            admission_nodes: number;
            admission_domain: boolean;
            tolerates_one_loss: boolean;
            one_loss_why_not: string;
            tolerates_reserve: boolean;
            reserve_why_not: string;
            failovers: components["schemas"]["FailoverView"][];
        };
        FailoverView: {
            node: string;
            at: string | null;
            cause: string;
            in_progress: boolean;
            summary: string;
            vms: components["schemas"]["VmOutcome"][];
        };
        VmOutcome: {
            vm: string;
            outcome: string;
            node: string;
            after_ms: number;
            reason: string;
        };
        HaSimulateReply: {
            nodes: string[];
            tolerated: boolean;
            quorum_lost: string;
            vms: components["schemas"]["VmOutcome"][];
        };
        RemoteListReply: {
            remotes: components["schemas"]["RemoteView"][];
        };
        RemoteView: {
            name: string;
            state: string;
            error: string;
            cluster_id: string;
            addresses: string[];
            allowance: components["schemas"]["Allowance"] | null;
            granted: components["schemas"]["Allowance"] | null;
            load: components["schemas"]["ClusterLoad"] | null;
            level: number;
            shared_volumes: string[];
            unconfirmed: boolean;
        };
        Allowance: {
            volumes: string[];
            networks: string[];
            directories: string[];
            memory_mib: number | null;
            vcpus: number | null;
            storage_bytes: number | null;
        };
        ClusterLoad: {
            nodes: number;
            vms: number;
            memory_mib: number;
            used_memory_mib: number;
            vcpus: number;
            used_vcpus: number;
            spare_memory_mib: number;
        };
        AllowanceInput: {
            volumes?: string[];
            networks?: string[];
            directories?: string[];
            memory_mib?: number | null;
            vcpus?: number | null;
            storage_bytes?: number | null;
        };
        RemoteAddReply: {
            token: string;
            expires_at: string | null;
            cluster: string;
        };
        VolumeAddRequestInput: {
            name?: string;
            url?: string;
            nodes?: string[];
            dry_run?: boolean;
            tls_ca?: string;
            mount_in_clear?: boolean;
        };
        EventView: {
            index: number;
            sequence: number;
            at: string | null;
            severity: string;
            objects: string[];
            kind: string;
            detail: string;
            actor: string;
            rule: string;
            inputs: {
                [key: string]: string;
            };
        };
        WhyReply: {
            object: string;
            summary: string;
            chain: components["schemas"]["EventView"][];
            considered: components["schemas"]["Check"][];
            next: string;
        };
        AuditListReply: {
            records: components["schemas"]["AuditView"][];
        };
        AuditView: {
            index: number;
            at: string | null;
            actor: string;
            from: string;
            method: string;
            object: string;
            reason: string;
            request: string;
            refused: string;
        };
        TokenListReply: {
            tokens: components["schemas"]["TokenView"][];
        };
        TokenView: {
            id: string;
            user: string;
            role: string;
            tags: string[];
            expires_at: string | null;
            made_by: string;
            expired: boolean;
        };
        TokenCreateReply: {
            id: string;
            token: string;
            expires_at: string | null;
        };
        CaShowReply: {
            roots: components["schemas"]["RootView"][];
            generation: number;
            issuing_ends_at: string | null;
            issuing_made_by: string;
            certificate_ends_at: string | null;
            certificate_generation: number;
            behind: string[];
        };
        RootView: {
            sha256: string;
            certificate_pem: string;
            ends_at: string | null;
        };
        CaRotateReply: {
            generation: number;
            recovery_key: string;
            ca_sha256: string;
        };
        TrustListReply: {
            clusters: components["schemas"]["TrustView"][];
        };
        TrustView: {
            name: string;
            sha256: string;
        };
        BackupListReply: {
            node: string;
            backups: components["schemas"]["BackupView"][];
        };
        BackupView: {
            name: string;
            at: string | null;
            size_bytes: number;
            volume: string;
            not_on_volume: string;
        };
        BackupReadReply: {
            data: string;
        };
        BackupVerifyReply: {
            cluster_id: string;
            cluster_name: string;
            applied_index: number;
            nodes: number;
            vms: number;
            volumes: number;
        };
    };
    responses: never;
    parameters: never;
    requestBodies: never;
    headers: never;
    pathItems: never;
}
export type $defs = Record<string, never>;
export interface operations {
    SessionGet: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SessionView"];
                };
            };
        };
    };
    Version: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VersionReply"];
                };
            };
        };
    };
    ClusterStatus: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ClusterStatusReply"];
                };
            };
        };
    };
    Capacity: {
        parameters: {
            query?: {
                vcpus?: number;
                memory_mib?: number;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CapacityReply"];
                };
            };
        };
    };
    PlanExport: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["PlanExportReply"];
                };
            };
        };
    };
    UpgradeStatus: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UpgradeStatusReply"];
                };
            };
        };
    };
    UpgradeFinalize: {
        parameters: {
            query?: {
                reason?: string;
            };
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["UpgradeStatusReply"];
                };
            };
        };
    };
    SettingsGet: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Settings"];
                };
            };
        };
    };
    SettingsSet: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": components["schemas"]["SettingsInput"];
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Settings"];
                };
            };
        };
    };
    NodeList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeListReply"];
                };
            };
        };
    };
    NodeGet: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeView"];
                };
            };
        };
    };
    NodeRemove: {
        parameters: {
            query?: {
                force?: boolean;
                reason?: string;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    NodeCheck: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeCheckReply"];
                };
            };
        };
    };
    NodeDrainStatus: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DrainStatus"];
                };
            };
        };
    };
    NodeDrain: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                    with_storage?: boolean;
                    other_nodes?: string[];
                    deadline_s?: number;
                    shutdown_at_deadline?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["DrainPlan"];
                };
            };
        };
    };
    NodeDrainRemote: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    remote?: string;
                    mapping?: components["schemas"]["RemoteMappingInput"] | null;
                    dry_run?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemotePlan"];
                };
            };
        };
    };
    NodeUncordon: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    failback?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeUncordonReply"];
                };
            };
        };
    };
    NodeConfirmOff: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    NodeLabel: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                node: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    set?: {
                        [key: string]: string;
                    };
                    remove?: string[];
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    JoinTokenList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["JoinTokenListReply"];
                };
            };
        };
    };
    NodeAdd: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    name?: string;
                    role?: string;
                    ttl_s?: number;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NodeAddReply"];
                };
            };
        };
    };
    JoinTokenRevoke: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    VmList: {
        parameters: {
            query?: {
                page_size?: number;
                page_token?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmListReply"];
                };
            };
        };
    };
    VmCreate: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    name?: string;
                    spec?: components["schemas"]["VmSpecInput"] | null;
                    start?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmGet: {
        parameters: {
            query?: {
                page_size?: number;
                page_token?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmApply: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    spec?: components["schemas"]["VmSpecInput"] | null;
                    start?: boolean;
                    dry_run?: boolean;
                    defined?: number | null;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmApplyReply"];
                };
            };
        };
    };
    VmDelete: {
        parameters: {
            query?: {
                keep_disks?: boolean;
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    VmSet: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    vm?: components["schemas"]["VmChangeInput"] | null;
                    spec?: components["schemas"]["VmSpecInput"] | null;
                    defined?: number;
                    rename?: string;
                    dry_run?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmStart: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    node?: string;
                    skip_admission?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmStop: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    force?: boolean;
                    timeout_s?: number | null;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmShutdown: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    timeout_s?: number;
                    force?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    VmPause: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmResume: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmReset: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmReboot: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmMigrate: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    to?: string;
                    channels?: number;
                    bandwidth_max_bytes_s?: number;
                    downtime_max_ms?: number;
                    dry_run?: boolean;
                    hot_guest?: components["schemas"]["HotGuest"];
                    transport?: components["schemas"]["Transport"];
                    with_storage?: boolean;
                    to_volume?: string;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmMigrateReply"];
                };
            };
        };
    };
    VmMigrateRemote: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    migration?: components["schemas"]["VmMigrateRequestInput"] | null;
                    remote?: string;
                    mapping?: components["schemas"]["RemoteMappingInput"] | null;
                    new_name?: string;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmMigrateRemoteReply"];
                };
            };
        };
    };
    VmMoveDisks: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    volume?: string;
                    dry_run?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    VmClone: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    name?: string;
                    volume?: string;
                    start?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    VmResize: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
                disk: number;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    size_bytes?: number;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmLoad: {
        parameters: {
            query?: {
                range_s?: number;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmLoadReply"];
                };
            };
        };
    };
    VmConsole: {
        parameters: {
            query?: {
                data?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmConsoleOutput"];
                };
            };
        };
    };
    VmScreen: {
        parameters: {
            query?: {
                data?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmDisksOutput"];
                };
            };
        };
    };
    SnapshotCreate: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    SnapshotDelete: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
                snapshot: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    SnapshotCreateWithMemory: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    SnapshotRevert: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    SnapshotResume: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmView"];
                };
            };
        };
    };
    VmBackupCreate: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    volume?: string;
                    full?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    VmBackupPrune: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                vm: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    volume?: string;
                    retention?: components["schemas"]["RetentionInput"] | null;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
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
                page?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VmBackupListReply"];
                };
            };
        };
    };
    VmBackupVerify: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    VmRestore: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                backup: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    from?: string;
                    name?: string;
                    volume?: string;
                    start?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    ScheduleList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ScheduleListReply"];
                };
            };
        };
    };
    ScheduleSet: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    ScheduleDelete: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                schedule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    MigrationList: {
        parameters: {
            query?: {
                all?: boolean;
                vm?: string;
                page_size?: number;
                page_token?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationListReply"];
                };
            };
        };
    };
    MigrationGet: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
        };
    };
    MigrationWatch: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
        };
    };
    MigrationCancel: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
        };
    };
    MigrationLimit: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    bandwidth_max_bytes_s?: number;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
        };
    };
    MigrationResolve: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                migration: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    keep?: boolean;
                    force?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["MigrationView"];
                };
            };
        };
    };
    OperationList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationListReply"];
                };
            };
        };
    };
    OperationGet: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    OperationWait: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
                timeout_s?: number;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    OperationWatch: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    OperationCancel: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["OperationView"];
                };
            };
        };
    };
    VolumeList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeListReply"];
                };
            };
        };
    };
    VolumeAdd: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    name?: string;
                    url?: string;
                    nodes?: string[];
                    dry_run?: boolean;
                    tls_ca?: string;
                    mount_in_clear?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
        };
    };
    VolumeGet: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
        };
    };
    VolumeRemove: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    VolumeCheck: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    thorough?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
        };
    };
    VolumeShare: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    remote?: string;
                    unshare?: boolean;
                    force?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    VolumeFiles: {
        parameters: {
            query?: {
                page_size?: number;
                page_token?: string;
                definitions?: boolean;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeFilesReply"];
                };
            };
        };
    };
    VolumeFileLeave: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                volume: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    path?: string;
                    keep?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    LeaseList: {
        parameters: {
            query?: {
                vm?: string;
                page_size?: number;
                page_token?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["LeaseListReply"];
                };
            };
        };
    };
    ImageList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImageListReply"];
                };
            };
        };
    };
    ImageUpload: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    begins?: components["schemas"]["ImageBeginsInput"] | null;
                    offset?: number;
                    data?: string;
                    end?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImageProgress"];
                };
            };
        };
    };
    ImageDelete: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                image: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    ImageVerify: {
        parameters: {
            query?: {
                reason?: string;
            };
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ImageProgress"];
                };
            };
        };
    };
    NetworkList: {
        parameters: {
            query?: {
                check?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NetworkListReply"];
                };
            };
        };
    };
    NetworkSet: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    NetworkDelete: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                network: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    RuleList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RuleListReply"];
                };
            };
        };
    };
    RuleSet: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    RuleDelete: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                rule: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    BalanceStatus: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BalancePlan"];
                };
            };
        };
    };
    BalanceRun: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    dry_run?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BalancePlan"];
                };
            };
        };
    };
    BalanceRemote: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    clusters?: string[];
                    mapping?: components["schemas"]["RemoteMappingInput"] | null;
                    dry_run?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemotePlan"];
                };
            };
        };
    };
    HaStatus: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["HaStatusReply"];
                };
            };
        };
    };
    HaSimulate: {
        parameters: {
            query?: {
                nodes?: string[];
                domains?: string[];
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["HaSimulateReply"];
                };
            };
        };
    };
    HaDisarm: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    duration_s?: number;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    HaArm: {
        parameters: {
            query?: {
                reason?: string;
            };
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    RemoteList: {
        parameters: {
            query?: {
                local_only?: boolean;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemoteListReply"];
                };
            };
        };
    };
    RemoteAdd: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    name?: string;
                    token?: string;
                    allowance?: components["schemas"]["AllowanceInput"] | null;
                    ttl_s?: number;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RemoteAddReply"];
                };
            };
        };
    };
    RemoteSet: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    RemoteRemove: {
        parameters: {
            query?: {
                force?: boolean;
                reason?: string;
            };
            header?: never;
            path: {
                remote: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    VolumeAddShared: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["VolumeView"];
                };
            };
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
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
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
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["EventView"];
                };
            };
        };
    };
    Why: {
        parameters: {
            query?: {
                object?: string;
                not_on?: string;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["WhyReply"];
                };
            };
        };
    };
    AuditList: {
        parameters: {
            query?: {
                since_ms?: number;
                actor?: string;
                object?: string;
                limit?: number;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["AuditListReply"];
                };
            };
        };
    };
    TokenList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TokenListReply"];
                };
            };
        };
    };
    TokenCreate: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    user?: string;
                    role?: string;
                    tags?: string[];
                    ttl_s?: number;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TokenCreateReply"];
                };
            };
        };
    };
    TokenRevoke: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                id: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    CaShow: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CaShowReply"];
                };
            };
        };
    };
    CaRotate: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    recovery_key?: string;
                    root?: boolean;
                    recover?: boolean;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CaRotateReply"];
                };
            };
        };
    };
    TrustList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["TrustListReply"];
                };
            };
        };
    };
    TrustAdd: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: {
            content: {
                "application/json": {
                    root_pem?: string;
                };
            };
        };
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    TrustRemove: {
        parameters: {
            query?: {
                reason?: string;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Done"];
                };
            };
        };
    };
    BackupList: {
        parameters: {
            query?: {
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupListReply"];
                };
            };
        };
    };
    BackupCreate: {
        parameters: {
            query?: {
                reason?: string;
            };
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupView"];
                };
            };
        };
    };
    BackupRead: {
        parameters: {
            query?: {
                offset?: number;
                fields?: string;
                stale_ok?: boolean;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupReadReply"];
                };
            };
        };
    };
    BackupVerify: {
        parameters: {
            query?: {
                reason?: string;
            };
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
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["BackupVerifyReply"];
                };
            };
        };
    };
}
