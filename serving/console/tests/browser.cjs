// Uses the console as a person would. worker/tests/it/serving/console.rs starts the jobs and runs this file.

const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");

const [healthy, stuck, MARKUP] = process.argv.slice(2);
const TIMEOUT_MS = 120_000;

const sees = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

async function open(page, tab) {
  assert.equal(await page.locator("main img").count(), 0, "markup became an element");
  await page.click(`nav a[href="#${tab}"]`);
}

async function query(page, sql) {
  await page.fill("#sql", sql);
  await page.press("#sql", "Control+Enter");
}

async function visitPages(page) {
  await page.goto(healthy);
  await page.locator(".node", { hasText: `t${MARKUP}` }).click();
  await sees(page, "#inspector h2", `t${MARKUP}`);
  assert.doesNotMatch(page.url(), /password/);
  await sees(page, ".node-link", /^WindowAggregate for seconds$/);
  await open(page, "sql");
  await sees(page, "pre.sql", `CREATE TABLE \`t${MARKUP}\``);
  await sees(page, "pre.sql", "'connector' = 'filesystem', 'path' = '…'");
  await open(page, "clients");
  await sees(page, "tr", /^tideraceseconds\d/);
  await open(page, "workers");
  await sees(page, ".badge", "Raft leader");
  await page.getByText("Raft follower").nth(1).waitFor();
  await open(page, "watermarks");
  await sees(page, "tr", /^WindowAggregate.*\d\d:\d\d:\d\d.*ticks.*split \d/);
  await open(page, "checkpoints");
  await sees(page, "tr", /\d\d:\d\d:\d\d.*B.*s$/);
  await open(page, "errors");
  await sees(page, "td", `${MARKUP}.csv:2`);
  await open(page, "views");
  await page.locator("button", { hasText: `v"${MARKUP}` }).click();
  await sees(page, "#result th", `c${MARKUP}`);
  assert.deepEqual(await page.locator("#result td").allTextContents(), [MARKUP, "9007199254740993"]);
  await query(page, `SELECT * FROM "${MARKUP}"`);
  await sees(page, "#result .banner", MARKUP);
  await open(page, "errors");
}

async function signInAgain(page) {
  const login = new URL(healthy.replace("#", "?")).searchParams;
  await page.click("#sign-out");
  for (const [password, selector, text] of [["wrong", "#refusal", "TR-6000"], [login.get("password"), "h1", "job"]]) {
    await page.fill("#user", login.get("user"));
    await page.fill("#password", password);
    await page.press("#password", "Enter");
    await sees(page, selector, text);
  }
  await page.context().setOffline(true);
  await sees(page, ".badge", "Disconnected");
  await page.context().setOffline(false);
  await sees(page, ".badge", "Running");
}

async function findBlockedSink(page) {
  await page.goto(stuck);
  await sees(page, "#verdict", /Bottleneck: out31.*waiting/);
  await sees(page, ".node.bottleneck", "out31");
  await sees(page, ".node", /^numbers.*% blocked/);
  const boxes = await page.locator(".node").evaluateAll((cards) => cards.map((card) => card.getBoundingClientRect().toJSON()));
  const overlap = (a, b) => a !== b && a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  assert.ok(boxes.length >= 100 && !boxes.some((a) => boxes.some((b) => overlap(a, b))), "cards are missing or overlap");
}

async function main() {
  // Playwright turns off background networking and updates.
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic", "--disable-sync"] });
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("dialog", (dialog) => errors.push("a script opened a dialog") && dialog.dismiss());
  page.on("console", (line) => line.type() === "error" && !line.text().startsWith("Failed to load") && errors.push(line.text()));
  try {
    for (const step of [visitPages, signInAgain, findBlockedSink]) await step(page);
    assert.deepEqual(errors, []);
    await assert.rejects(page.evaluate("document.body.innerHTML = '<b>'"), /TrustedHTML/);
  } catch (error) {
    process.stderr.write(`${errors.join("\n")}\nThe page shows:\n${(await page.innerText("body")).slice(0, 3000)}\n`);
    throw error;
  } finally {
    await browser.close();
  }
}

main();
