// A VM's notes, and the dialog that edits them.
import { useState } from "preact/hooks";
import { clusterctl } from "../../lib/command";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { TextField } from "../../ui/form";
import { Card } from "../../ui/layout";
import { changeSpec, type Vm } from "./model";

export function Notes({ vm }: { vm: Vm }) {
  const notes = vm.spec?.notes?.trimEnd();
  const edit = (
    <Button small operation="VmSet" onClick={() => openDialog(<NotesDialog vm={vm} />)}>
      {notes ? "Edit notes" : "Add notes"}
    </Button>
  );
  return (
    <Card title="Notes" actions={edit}>
      {notes ? <p class="vm-notes">{notes}</p> : <p class="muted">No notes.</p>}
    </Card>
  );
}

function NotesDialog({ vm }: { vm: Vm }) {
  const [notes, setNotes] = useState(vm.spec?.notes ?? "");
  return (
    <FormDialog
      wide
      title={`Notes of ${vm.name}`}
      operation="VmSet"
      action="Save"
      command={notes ? clusterctl("vm set", [vm.name], { notes }) : `${clusterctl("vm set", [vm.name])} --notes ''`}
      onSubmit={() => changeSpec(vm, { notes })}
    >
      <TextField
        label="Notes"
        rows={10}
        hint="Plain text, up to 8 KiB. Anyone who can view the VM can read it."
        value={notes}
        onChange={setNotes}
      />
    </FormDialog>
  );
}
