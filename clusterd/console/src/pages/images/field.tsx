// Selects an image in a form, or uploads a new one.
import { Upload as UploadIcon, X } from "lucide-preact";
import { useRef } from "preact/hooks";
import { useQuery } from "../../api/query";
import { bytes } from "../../lib/format";
import { Meter } from "../../ui/badge";
import { Button } from "../../ui/button";
import { type Option, SelectField } from "../../ui/form";
import { ErrorNotice } from "../../ui/states";
import "../vm/vm.css";
import { SignatureWarning } from "./signature";
import { type ImageKind, nameOf, startUpload, type Upload, uploadedFiles, uploads } from "./uploads";

export function useImages() {
  const { data, error } = useQuery("ImageList", {}, { on: ["image."] });
  // An image has no checksum until its import is complete.
  const all = data?.images.filter(({ sha256 }) => sha256 !== "");
  /** Why a form that has selected these images cannot be submitted yet, if it cannot. */
  const pending = (names: string[]) =>
    names.some((name) => name && !all?.some((image) => image.name === name)) && "The image is not uploaded yet";
  return { all, error, pending, names: data?.images.map(({ name }) => name) ?? [] };
}

interface ImageFieldProps {
  label: string;
  kind: ImageKind;
  images: ReturnType<typeof useImages>;
  /** Where an upload is stored. */
  volume: string;
  /** Makes the field optional, and describes its empty value. */
  unset?: string;
  value: string;
  onChange: (name: string) => void;
}

export function ImageField({ label, kind, images, volume, unset, value, onChange }: ImageFieldProps) {
  const input = useRef<HTMLInputElement>(null);
  const available = images.all?.filter((image) => image.kind === kind) ?? [];
  const options = available.map(({ name, size_bytes }): Option<string> => [name, `${name} (${bytes(size_bytes)})`]);
  if (value && !available.some(({ name }) => name === value)) options.push(value);
  const upload = uploads.value.find(({ name }) => name === value);
  const diskFile = kind === "disk" ? uploadedFiles.get(value) : undefined;

  const send = (file: File | undefined) => {
    if (!file) return;
    const name = nameOf(file, images.names);
    startUpload(file, { name, volume, kind });
    onChange(name);
    // Otherwise choosing the same file after a failure would not be a change.
    if (input.current) input.current.value = "";
  };
  const none = images.all ? "No images yet: upload a file" : "Loading…";
  const prompt = unset ?? (available.length > 0 ? "Select an image" : none);
  return (
    <>
      <div class="device-row">
        <SelectField
          required={!unset}
          label={label}
          options={[["", prompt], ...options]}
          value={value}
          onChange={onChange}
        />
        <Button
          icon={UploadIcon}
          operation="ImageUpload"
          disabled={!volume && "Select a volume first"}
          onClick={() => input.current?.click()}
        >
          Upload a file
        </Button>
        <input ref={input} hidden type="file" onChange={(event) => send(event.currentTarget.files?.[0])} />
      </div>
      {images.error && <ErrorNotice error={images.error} />}
      {diskFile && <SignatureWarning file={diskFile} />}
      {upload && <UploadProgress upload={upload} onDismiss={() => onChange("")} />}
    </>
  );
}

export function UploadProgress({ upload, onDismiss }: { upload: Upload; onDismiss?: () => void }) {
  const { name, sentBytes, totalBytes, error } = upload;
  const text = sentBytes < totalBytes ? `${bytes(sentBytes)} of ${bytes(totalBytes)}` : "Writing to the volume…";
  const dismiss = () => {
    upload.dismiss();
    onDismiss?.();
  };
  return (
    <div class="upload">
      {error ? (
        <ErrorNotice error={error} />
      ) : (
        <Meter progress label={`Upload of ${name}`} value={sentBytes} max={totalBytes} text={text} />
      )}
      <Button
        small
        variant="ghost"
        icon={X}
        label={`${error ? "Dismiss" : "Cancel"} the upload of ${name}`}
        onClick={dismiss}
      />
    </div>
  );
}
