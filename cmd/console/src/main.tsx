import "@xterm/xterm/css/xterm.css";
import "./styles/theme.css";
import "./styles/base.css";
import "./styles/controls.css";
import "./styles/content.css";
import "./styles/frame.css";
import "./styles/dialogs.css";
import "./styles/lists.css";
import "./styles/overview.css";
import "./styles/applications.css";
import "./styles/network.css";
import "./styles/code.css";
import { render } from "preact";
import { startSession } from "./api/session";
import { App } from "./app/App";

void startSession();
render(<App />, document.getElementById("root") ?? document.body);
