// Starts the console.
import { render } from "preact";
import "./styles/theme.css";
import "./styles/base.css";
import "./styles/controls.css";
import "./styles/layout.css";
import "./styles/indicators.css";
import "./styles/table.css";
import "./styles/overlays.css";
import "./styles/shell.css";
import { App } from "./shell/app";

const root = document.getElementById("app");
if (root) render(<App />, root);
