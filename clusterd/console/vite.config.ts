// Builds the bundle that clusterd embeds.
import { appendFileSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { defineConfig, type Plugin } from "vite";

const NOTICES = "third-party-licenses.txt";

/** Vite copies each package's main license file, but noVNC's only refers to the texts that must accompany it. */
function noVncNotices(): Plugin {
  const read = (file: string) => readFileSync(join(import.meta.dirname, "node_modules/@novnc/novnc", file), "utf8");
  return {
    name: "novnc-notices",
    writeBundle({ dir = "dist" }) {
      const des = read("core/crypto/des.js");
      const sections = {
        "noVNC: source code": "The unmodified source is in the npm package @novnc/novnc, at the version given above.\n",
        "noVNC: MPL-2.0": read("docs/LICENSE.MPL-2.0"),
        "noVNC: pako": read("vendor/pako/LICENSE"),
        "noVNC: DES": `${des.slice(0, des.indexOf("*/"))}*/\n`,
      };
      for (const [title, text] of Object.entries(sections))
        appendFileSync(join(dir, NOTICES), `\n## ${title}\n\n${text}`);
    },
  };
}

export default defineConfig({
  plugins: [noVncNotices()],
  build: {
    // noVNC uses top-level await.
    target: "es2022",
    // The content security policy allows no inline scripts, and every supported browser preloads modules itself.
    modulePreload: { polyfill: false },
    // Otherwise, what the shell shares with pages becomes dozens of files, whose styles precede the design system's.
    rolldownOptions: { output: { codeSplitting: { groups: [{ name: "index", tags: ["$initial"] }] } } },
    license: { fileName: NOTICES },
    emptyOutDir: true,
    reportCompressedSize: false,
  },
});
