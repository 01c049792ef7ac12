package browser

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/chromedp/chromedp"
)

func (u dailyUser) testPools() {
	dir := filepath.Join(u.t.TempDir(), "second")
	u.goToPage("pools")
	u.perform("Add a pool", "cairn pool add n2/second "+dir+" --driver dir --max-size 2GiB", "node", "n2", "name", "second", "location", dir, "amount", "2")
	u.awaitText("tbody", "n2/second", dir, "2GiB")
	u.perform("Remove pool n2/second", "cairn pool remove n2/second")
	u.awaitNoText("tbody", "second")

	disk := filepath.Join(u.t.TempDir(), "disk")
	u.click("Format a disk as a new pool")
	u.awaitText("dialog", "The disk will be formatted")
	for field, text := range map[string]string{"name": "fast", "device": disk, "location": dir + "-disk"} {
		u.runActions(chromedp.SendKeys(chromedp.CSS("dialog [name="+field+"]"), text))
	}
	u.runActions(chromedp.Click(chromedp.CSS("dialog [name=sure]")), chromedp.Click(chromedp.CSS("dialog button.main")))
	u.awaitText("dialog [role=alert]", disk) // The node rejects a disk that does not exist.
}

// testProtocols uses NBD, which the files of the nodes override, so that no server starts.
func (u dailyUser) testProtocols() {
	u.goToPage("protocols")
	u.perform("Enable protocol nbd", "cairn protocol enable nbd plain=true", "values", "plain = true")
	u.awaitText("tbody", "plain=true", "set in its file")
	u.perform("Edit protocol nbd", "cairn protocol enable nbd listen=0.0.0.0:10810 plain=", "values", "listen=0.0.0.0:10810")
	u.awaitNoText("tbody", "plain")
	u.checkAppearance("protocols")
	u.follow("n2")
	u.awaitText("main", "protocol nbd", "nbd.listen", u.cluster.Server("n2").Host)
	u.checkAppearance("config")
	u.goToPage("protocols")
	u.perform("Disable protocol nbd", "cairn protocol disable nbd")
	u.awaitNoText("tbody", "10810")
}

func (u dailyUser) testRepositories() {
	u.goToPage("repositories")
	u.awaitText("tbody", "vault", "in the files of the nodes")
	if os.Geteuid() != 0 {
		u.t.Log("adding a repository is not tested: only root can write to the directories that are allowed")
		return
	}
	dir, err := os.MkdirTemp("/var/backups", "cairn-test-")
	u.mustSucceed(err)
	u.t.Cleanup(func() { os.RemoveAll(dir) })
	u.submit("Add a repository", "cairn repository add nas "+dir, "name", "nas", "location", dir)
	u.awaitText("dialog [role=status]", "Store this password")
	password := u.innerText("dialog [role=status] code")
	u.checkAppearance("repository-added")
	u.runActions(chromedp.Click(chromedp.CSS("dialog .buttons button")))
	u.runShell("RESTIC_PASSWORD=" + password + " restic --no-cache -r " + dir + " cat config")
	u.perform("Edit repository nas", "cairn repository add nas "+dir+" --members=false")
	u.awaitText("tbody", dir, "applied")
	u.perform("Remove repository nas", "cairn repository remove nas")
	u.awaitNoText("tbody", dir)
}

func (u dailyUser) testInheritedBackups() {
	u.runCLI("project", "create", "lab")
	u.runCLI("type", "create", "silver", "--spec", "snapshot_support=true")
	u.goToPage("types")
	u.perform("Schedule backups of type/silver", "cairn type set silver --backup-schedule 1d --backup-to vault --backup-keep 14x1d,8x1w")
	u.awaitText("tbody", "1d to vault, keep 14x1d,8x1w")
	u.goToPage("projects")
	u.perform("Schedule backups of project/lab", "cairn project set lab --backup-schedule never", "when", "never")
	u.awaitText("tbody", "never")
	u.runCLI(strings.Fields("share create notes --size 1MiB --type silver --project lab")...)
	u.goToPage("share/" + u.getShare("lab", "notes").GetId())
	u.awaitText("[aria-label=Schedules]", "backups, from project lab", "never")
	u.awaitNoText("[aria-label=Schedules]", "Remove")

	u.goToPage("types")
	u.perform("Remove the backup schedule of type/silver", "cairn type set silver --backup-schedule=")
	u.awaitNoText("tbody", "vault")
	u.goToPage("projects")
	u.perform("Remove the backup schedule of project/lab", "cairn project set lab --backup-schedule=")
	u.awaitNoText("tbody", "never")
}
