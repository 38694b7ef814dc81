// Uploads image files. An upload continues while the user visits other pages of the console.
import { signal } from "@preact/signals";
import { ApiError, changes, parseError, url } from "../../api/client";
import { session } from "../../api/state";
import type { Schema } from "../../api/types";
import { toast, toastError } from "../../ui/toast";

export type ImageKind = Schema<"ImageKind">;

export interface Upload {
  name: string;
  sentBytes: number;
  totalBytes: number;
  error?: Error;
  /** Cancels the upload, or forgets a failed one. */
  dismiss: () => void;
}

/** Leaves room for a suffix within the 63 characters of a name. */
const STEM_LENGTH_MAX = 58;

/** The uploads that are running or have failed. */
export const uploads = signal<Upload[]>([]);

/** The file of each image that this tab has uploaded. The server cannot tell whether an image boots. */
export const uploadedFiles = new Map<string, File>();

addEventListener("beforeunload", (event) => {
  if (uploads.peek().some(({ error }) => !error)) event.preventDefault();
});
session.subscribe((user) => {
  if (!user) for (const upload of uploads.peek()) upload.dismiss();
});

export function kindOf(file: Pick<File, "name">): ImageKind {
  if (/\.iso$/i.test(file.name)) return "iso";
  return /\.fd$/i.test(file.name) ? "firmware" : "disk";
}

/** Derives an image name from a file name. */
export function nameOf(file: Pick<File, "name">, taken: readonly string[]): string {
  const words = file.name
    .replace(/\.[^.]*$/, "")
    .toLowerCase()
    .replace(/[^a-z0-9]+/g, "-");
  const stem = words.slice(0, STEM_LENGTH_MAX).replace(/^-|-$/g, "") || "image";
  const running = uploads.peek().flatMap(({ name, error }) => (error ? [] : [name]));
  let name = stem;
  for (let number = 2; taken.includes(name) || running.includes(name); number++) name = `${stem}-${number}`;
  return name;
}

/** Uses XMLHttpRequest, because `fetch` does not report how much it has sent. */
export function startUpload(file: File, { name, volume, kind }: { name: string; volume: string; kind: ImageKind }) {
  const request = new XMLHttpRequest();
  const forget = () => (uploads.value = uploads.peek().filter((upload) => upload.name !== name));
  const update = (changed: Partial<Upload>) =>
    (uploads.value = uploads.peek().map((upload) => (upload.name === name ? { ...upload, ...changed } : upload)));
  const fail = (error: Error) => {
    update({ error });
    toastError(`The upload of ${name} failed: ${error.message}`);
  };
  const dismiss = () => {
    request.abort();
    forget();
  };

  uploads
    .peek()
    .find((upload) => upload.name === name)
    ?.dismiss();
  uploadedFiles.set(name, file);
  uploads.value = [...uploads.peek(), { name, sentBytes: 0, totalBytes: file.size, dismiss }];
  request.upload.onprogress = ({ loaded }) => update({ sentBytes: loaded });
  request.onerror = () => fail(new ApiError(0, "", "the connection to the node was lost"));
  request.onload = () => {
    if (request.status >= 300) {
      fail(parseError(request.status, request.responseText));
      return;
    }
    forget();
    toast(`Uploaded ${name}.`);
    changes.dispatchEvent(new Event("change"));
  };
  request.open("PUT", url("ImageUpload", { path: { image: name }, query: { volume, kind } }));
  request.setRequestHeader("Content-Type", "application/octet-stream");
  request.send(file);
}
