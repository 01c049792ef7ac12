package browser

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/chromedp/chromedp"

	"github.com/cairn-storage/cairn/drivers/tool"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// dailyUser is a logged-in user who works in one project.
type dailyUser struct {
	*consoleFixture
	project string
	isAdmin bool
	name    string
	config  string // file of the user's client configuration
}

// logIn creates an administrator or a member of the project, and opens the console as that user.
func (s *consoleFixture) logIn(project string, isAdmin bool) dailyUser {
	s.t.Helper()
	u := dailyUser{s, project, isAdmin, project + "-user", filepath.Join(s.t.TempDir(), "user.toml")}
	role := []string{"--role", "member", "--project", project}
	if isAdmin {
		role = []string{"--role", "admin"}
	}
	s.runCLI(append([]string{"user", "create", u.name, "--out", u.config}, role...)...)
	s.openURL(u.runShell("cairn user login"))
	s.awaitText("#session", u.name)
	return u
}

// runShell runs a command line as the user would after copying it from the console.
func (u dailyUser) runShell(line string) string {
	u.t.Helper()
	script := fmt.Sprintf("cairn() { %q \"$@\" --config %q; }; %s", binary, u.config, line)
	result, err := tool.NewMachine().Run(u.t.Context(), tool.Cmd{Name: "sh", Args: []string{"-c", script}, Stdin: []byte("a password\n")})
	if err != nil {
		u.t.Fatalf("%s: %v", line, err)
	}
	return strings.TrimSpace(string(result.Stdout))
}

// checkCommand checks that the cluster would accept the command that the dialog shows.
func (u dailyUser) checkCommand() {
	u.t.Helper()
	const read = `[...document.querySelectorAll('dialog .commands code')].map(code => code.textContent)`
	// Tests of several rows include failures. FILE stands for a file with a secret of the user.
	if lines := runActionForResult(u.page, chromedp.Evaluate[[]string](read)); len(lines) == 1 && !strings.Contains(lines[0], " FILE ") {
		u.runShell(lines[0] + " --dry-run")
	}
}

// click clicks the element with the given accessible name.
func (u dailyUser) click(label string) {
	u.t.Helper()
	u.awaitScript(fmt.Sprintf(`(one => Boolean(one) && (one.click(), true))(document.querySelector('[aria-label=%q]'))`, label))
}

// setFields fills in the open dialog. Fields are pairs of a name and a value. A list accepts only the
// values that it offers. Any value checks a checkbox.
func (u dailyUser) setFields(fields ...string) {
	u.t.Helper()
	for i := 0; i < len(fields); i += 2 {
		u.awaitScript(fmt.Sprintf(`(one => (one.value = %[2]q, one.checked = true, one.dispatchEvent(new Event('input', { bubbles: true })), one.value === %[2]q))
			(document.querySelector('dialog [name=%[1]q]'))`, fields[i], fields[i+1]))
	}
}

// submit opens a dialog, sets its fields, confirms any warning, and submits it.
func (u dailyUser) submit(title, command string, fields ...string) {
	u.t.Helper()
	u.click(title)
	u.awaitText("dialog h2", title)
	u.setFields(fields...)
	u.awaitText("dialog", command)
	u.checkCommand()
	u.awaitScript(`(document.querySelector('dialog [name=sure]')?.click(), document.querySelector('dialog button.main').click(), true)`)
}

// perform submits a dialog, and waits until the action has succeeded and its tasks have ended.
func (u dailyUser) perform(title, command string, fields ...string) {
	u.t.Helper()
	u.submit(title, command, fields...)
	u.awaitScript(`!document.querySelector('dialog button.main')`)
	u.closeDialog()
	api, err := u.cluster.API()
	u.mustSucceed(err)
	running, err := api.Tasks().ListTasks(u.t.Context(), &pb.ListTasksRequest{Project: u.project, Running: true})
	u.mustSucceed(err)
	for _, task := range running.GetTasks() {
		u.runCLI("task", "wait", task.GetId(), "--project", u.project)
	}
}
