import "./style.css";

import { render } from "preact";

import { App } from "./frame/App";

render(<App />, document.body);
