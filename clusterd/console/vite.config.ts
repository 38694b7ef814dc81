// Builds the bundle that clusterd embeds.
import { defineConfig } from "vite";

export default defineConfig({
  build: {
    // noVNC uses top-level await.
    target: "es2022",
    // The content security policy allows no inline scripts, and every supported browser preloads modules itself.
    modulePreload: { polyfill: false },
    license: { fileName: "third-party-licenses.txt" },
    emptyOutDir: true,
    reportCompressedSize: false,
  },
});
