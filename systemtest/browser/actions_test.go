package browser

import (
	"fmt"
	"strings"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// fieldInput is the text that a user types into one field of a dialog.
type fieldInput struct{ field, text string }

// pressTabUntilFocused presses Tab until the named element has the focus, as a keyboard-only user
// would.
func (s *consoleFixture) pressTabUntilFocused(name string) {
	s.t.Helper()
	const maxTabs = 200
	for range maxTabs {
		s.runActions(chromedp.KeyEvent(kb.Tab))
		at := runActionForResult(s.page, chromedp.Evaluate[string]("(e => e.getAttribute('aria-label') || e.name || e.innerText)(document.activeElement)"))
		if at == name {
			return
		}
	}
	s.t.Fatalf("Tab does not reach %q on a page with this text:\n%s", name, s.innerText("body"))
}

// fillAndSubmitDialog opens an action's dialog with the keyboard, fills in the fields, performs a
// dry run, and submits the dialog. The dialog must show the equivalent CLI command.
func (s *consoleFixture) fillAndSubmitDialog(title, command, dryRunText string, fields ...fieldInput) {
	s.t.Helper()
	s.awaitText("body", "Log out")
	s.runActions(chromedp.WaitVisible(chromedp.CSS(fmt.Sprintf("button[aria-label=%q]", title))))
	s.runActions(chromedp.Focus(chromedp.CSS(fmt.Sprintf("button[aria-label=%q]", title))), chromedp.KeyEvent(kb.Enter))
	s.awaitText("dialog h2", title)
	for _, one := range fields {
		s.pressTabUntilFocused(one.field)
		s.runActions(chromedp.KeyEvent(one.text))
	}
	s.awaitText("dialog", command)
	s.pressTabUntilFocused("Dry run")
	s.runActions(chromedp.KeyEvent(kb.Enter))
	s.awaitText("dialog", "This would work. Nothing was changed.", dryRunText)
	s.saveScreenshot("dialog")
	s.runActions(chromedp.Click(chromedp.CSS("dialog button.main")))
}

// testConsoleActions performs, by keyboard, the actions that TestDailyActions leaves out. The share
// "docs" ends up on its original node.
func (s *consoleFixture) testConsoleActions() {
	s.t.Helper()
	standby := ""
	for _, server := range s.cluster.Servers() {
		if strings.Contains(s.runCLI("replica", "list", "docs", "-H"), server.Name) && server != s.serving {
			standby = server.Name
		}
	}
	awaitDialogClosed := func() { s.t.Helper(); s.runActions(chromedp.WaitNotPresent(chromedp.CSS("dialog"))) }

	s.goToPage("cluster") // Leaving the page clears the previous search filter.
	s.goToPage("shares")
	s.fillAndSubmitDialog("Create a share", "cairn share create made --size 1GiB", "n1/data", fieldInput{"name", "made"}, fieldInput{"amount", "1"})
	awaitDialogClosed()
	s.awaitText("tbody", "made")

	s.goToPage("share/" + s.docs)
	s.fillAndSubmitDialog("Take a snapshot of share/docs", "cairn snapshot create docs tuesday", "", fieldInput{"name", "tuesday"})
	awaitDialogClosed()
	s.awaitText("main", "tuesday")

	s.fillAndSubmitDialog("Allow access to share/docs", "cairn access allow docs user bob rw", "", fieldInput{"kind", "u"}, fieldInput{"who", "bob"})
	s.awaitText("dialog", "The password of bob")
	s.runActions(chromedp.Click(chromedp.CSS("dialog .buttons button")))
	awaitDialogClosed()
	s.fillAndSubmitDialog("Deny user bob access to share/docs", "cairn access deny docs user bob", "")
	awaitDialogClosed()
	s.runActions(chromedp.WaitNotPresent(chromedp.CSS(`button[aria-label="Deny user bob access to share/docs"]`)))

	for _, node := range []string{standby, s.serving.Name} { // Promote the standby, and then the original node.
		s.fillAndSubmitDialog("Promote the replica of share/docs on "+node, "cairn share promote docs --to "+node, "")
		awaitDialogClosed()
		s.runActions(chromedp.WaitNotPresent(chromedp.CSS(fmt.Sprintf("button[aria-label=%q]", "Promote the replica of share/docs on "+node))))
	}

	s.fillAndSubmitDialog("Revert share/docs to tuesday", "cairn share revert docs tuesday", "")
	// The console asks for confirmation before it reverts.
	s.awaitText("dialog", "will lose all changes since snapshot tuesday")
	s.runActions(chromedp.Click(chromedp.CSS(`dialog [name="sure"]`)), chromedp.Click(chromedp.CSS("dialog button.main")))
	awaitDialogClosed()

	s.goToPage("pools")
	s.fillAndSubmitDialog("Freeze pool n1/data", "cairn pool freeze n1/data", "")
	awaitDialogClosed()
	s.fillAndSubmitDialog("Thaw pool n1/data", "cairn pool thaw n1/data", "")
	awaitDialogClosed()
	s.runActions(chromedp.WaitVisible(chromedp.CSS(`button[aria-label="Freeze pool n1/data"]`)))

	s.goToPage("node/" + s.node.Name)
	const warning = "one more failure stops all changes"
	closeDialog := func() { s.t.Helper(); s.runActions(chromedp.KeyEvent(kb.Escape)); awaitDialogClosed() }
	s.runActions(chromedp.Click(chromedp.CSS(fmt.Sprintf("button[aria-label=%q]", "Drain node "+s.node.Name))))
	s.awaitText("dialog", warning) // The dialog warns before any request.
	closeDialog()
	s.fillAndSubmitDialog("Drain node "+s.node.Name, "cairn node drain "+s.node.Name, warning)
	s.awaitScript(`!document.querySelector('dialog button.main')`)
	closeDialog()
	s.fillAndSubmitDialog("Stop draining node "+s.node.Name, "cairn node drain "+s.node.Name+" --undo", "")
	awaitDialogClosed()
	s.testMoveWithManualCutOver()
}

// testMoveWithManualCutOver moves a share with a manual cut-over: the new replica waits until the
// user confirms.
func (s *consoleFixture) testMoveWithManualCutOver() {
	s.t.Helper()
	s.runCLI("share", "create", "films", "--size", "1GiB")
	s.goToPage("share/" + s.getShare("default", "films").GetId())
	s.fillAndSubmitDialog("Move share/films to another pool", "cairn share move films --cut-over manual", "It would go to", fieldInput{"hold", " "})
	s.fillAndSubmitDialog("Cut over share/films to its new replica", "cairn share move films --cut-over", "")
	s.awaitText("main", "has moved from pool")
}
