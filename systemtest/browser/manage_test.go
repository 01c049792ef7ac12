package browser

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// TestManagementPages uses the pages for groups, schedules, backups, networks and tokens as an
// administrator and as a member, and those for types, projects, users and the cluster's setup as
// an administrator.
func TestManagementPages(t *testing.T) {
	executable := findChromium(t)
	repository, section := newRepository(t)
	s := &consoleFixture{cluster: startCluster(t, section)}
	s.page = openBrowser(t, executable)
	s.node = s.cluster.Servers()[0]
	s.runCLI("segment-range", "create", "tenants", "overlay:vxlan:100-199")

	admin := s.logIn("ops", true)
	admin.checkEveryPage("empty")
	admin.testPools()
	admin.testProtocols()
	admin.testProjects()
	admin.testTypes()
	admin.testSharedPages()
	admin.testBackupSchedule(repository)
	admin.testInheritedBackups()
	admin.testRepositories()
	admin.testAlerts()
	admin.testUsers()

	member := s.logIn("web", false)
	member.testSharedPages()
	member.testMemberLacksAdministration()
	member.testOwnPassword()
}

// newRepository returns the directory and the configuration of a restic repository that is open to
// members. Its key is cheap to derive.
func newRepository(t *testing.T) (dir, section string) {
	t.Helper()
	if _, err := exec.LookPath("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	dir, password := filepath.Join(t.TempDir(), "repository"), filepath.Join(t.TempDir(), "password")
	if err := errors.Join(os.CopyFS(dir, os.DirFS("../../backup/testdata/repository")), os.WriteFile(password, []byte("secret\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir, fmt.Sprintf("\n[backup.vault]\nrepository = %q\npassword_file = %q\nmembers = true\n", dir, password)
}

// runInProject runs a command in the user's project.
func (u dailyUser) runInProject(line string) string {
	u.t.Helper()
	return u.runShell(line + " --project " + u.project)
}

// withProject adds the project to the fields of a dialog. A member of one project has no such field.
func (u dailyUser) withProject(fields ...string) []string {
	if u.isAdmin {
		return append(fields, "project", u.project)
	}
	return fields
}

// follow opens the link with the given text in the page's table.
func (u dailyUser) follow(text string) {
	u.t.Helper()
	u.awaitScript(fmt.Sprintf(`(link => Boolean(link) && (link.click(), true))([...document.querySelectorAll('tbody a')].find(one => one.textContent === %q))`, text))
	u.awaitText("h1", text)
}

func (u dailyUser) awaitNoText(selector, text string) {
	u.t.Helper()
	u.awaitScript(fmt.Sprintf(`!document.querySelector(%q).innerText.includes(%q)`, selector, text))
}

func (u dailyUser) testSharedPages() {
	u.runInProject("cairn share create docs --size 32MiB --type replicated")
	u.runInProject("cairn volume create db --size 8MiB")
	u.testGroups()
	u.testSnapshotSchedule()
	u.testBackups()
	u.testNetworks()
	u.testTokens()
}

func (u dailyUser) testGroups() {
	u.goToPage("groups")
	u.perform("Create a group", "cairn group create shop", u.withProject("name", "shop")...)
	u.follow("shop")
	u.perform("Add a member to group/shop", "cairn group add shop share/docs", "member", "share/docs")
	if u.isAdmin {
		before := u.getShare(u.project, "docs").GetReplicas()[0].GetNode()
		u.perform("Promote the replicas of group/shop", "cairn group promote shop")
		if after := u.getShare(u.project, "docs").GetReplicas()[0].GetNode(); after == before {
			u.t.Errorf("node %s still serves the group", before)
		}
	}
	u.perform("Add a member to group/shop", "cairn group add shop volume/db", "member", "volume/db")
	u.perform("Edit group/shop", "cairn group set shop '--description=web shop'", "description", "web shop")
	u.perform("Take a snapshot of group/shop", "cairn group snapshot create shop one", "name", "one")
	u.awaitText("[aria-label=Snapshots]", "one", "available", "share/docs", "volume/db")
	u.perform("Revert group/shop to one", "cairn group snapshot revert shop one")
	if task := u.getShare(u.project, "volume/db").GetTask(); task.GetKind() != "revert" || task.GetState() != "succeeded" {
		u.t.Errorf("task of the member = %v, want a revert that succeeded", task)
	}
	u.awaitText(".facts", "web shop")
	u.perform("Clone snapshot one of group/shop", "cairn group create copy --from-snapshot shop/one", "name", "copy")
	u.checkAppearance("group")
	u.perform("Delete snapshot one of group/shop", "cairn group snapshot delete shop one")
	u.awaitText("main", "No snapshots yet")
	u.perform("Schedule snapshots of group/shop", "cairn schedule set group/shop 1w --keep 2", "when", "1w", "keep", "2")
	u.awaitText("[aria-label=Snapshots]", "available")
	u.perform("Remove the snapshot schedule of group/shop", "cairn schedule delete group/shop")
	u.awaitText("main", "No schedule yet")
	u.perform("Remove volume/db from group/shop", "cairn group remove shop volume/db")
	u.perform("Remove share/docs from group/shop", "cairn group remove shop share/docs")
	u.awaitText("main", "No members yet")
	u.perform("Delete group/shop", "cairn group delete shop --snapshots", "snapshots", "on")

	u.goToPage("groups")
	u.awaitText("main", "1 group")
	u.follow("copy")
	u.awaitText("[aria-label=Members]", "share/copy-docs", "volume/copy-db")
	u.perform("Delete group/copy", "cairn group delete copy --with-members", "members", "on")
	if left := u.runInProject("cairn share list -o name"); left != "share/docs" {
		u.t.Errorf("shares = %q, want only share/docs", left)
	}
}

// hasRunTimes is true if the row of a schedule has a time for its last success and its next run.
const hasRunTimes = `[...document.querySelectorAll('tbody tr')].some(row => row.innerText.includes(%q) && row.innerText.match(/\d\d:\d\d(:\d\d)?/g)?.length === 2)`

func (u dailyUser) testSnapshotSchedule() {
	u.goToPage("share/" + u.getShare(u.project, "docs").GetId())
	u.perform("Schedule snapshots of share/docs", "cairn schedule set docs 1h --keep 24x1h,14x1d")
	u.awaitText("[aria-label=Schedules]", "24x1h,14x1d")
	u.goToPage("schedules")
	u.awaitScript(fmt.Sprintf(hasRunTimes, "share/docs"))
	u.perform("Edit the snapshot schedule of share/docs", "cairn schedule set docs 1h --keep 3", "keep", "3")
	u.awaitNoText("tbody", "24x1h")
	u.perform("Remove the snapshot schedule of share/docs", "cairn schedule delete docs")
	u.awaitText("main", "There is no schedule yet")
}

func (u dailyUser) testBackups() {
	u.goToPage("volume/" + u.getShare(u.project, "volume/db").GetId())
	u.perform("Back up volume/db", "cairn backup create volume/db --to vault")
	u.awaitText("[aria-label=Backups]", "vault", "empty", "Restore")
	u.goToPage("backups")
	u.awaitText("main", "1 backup", "volume/db", "vault", "manual")
	u.checkAppearance("backups")
	_, id, _ := strings.Cut(u.runInProject("cairn backup list vault -o name"), "@")
	u.perform("Restore backup "+id+" of volume/db", "cairn backup restore vault volume/db@"+id+" --as db-restored --type replicated-volume --proto nbd",
		"type", "replicated-volume", "protocol", "nbd")
	if restored := u.getShare(u.project, "volume/db-restored"); restored.GetStatus() != "available" || restored.GetType() != "replicated-volume" {
		u.t.Errorf("restored volume = %v, want it available with the chosen type", restored)
	}
	u.testRestoreInPlace(id)
	u.perform("Delete backup "+id+" of volume/db", "cairn backup delete vault volume/db@"+id)
	u.awaitText("main", "There is no backup that you can see")
	u.goToPage("tasks")
	u.awaitText("tbody", "backup", "restore")
}

// testRestoreInPlace also runs the command that the dialog offers to undo the restore.
func (u dailyUser) testRestoreInPlace(backup string) {
	const closeDialog = `(document.querySelector('dialog')?.close(), !document.querySelector('dialog'))`
	u.click("Restore backup " + backup + " of volume/db")
	u.awaitText("dialog h2", "Restore backup")
	u.awaitScript(`(one => (one.value = 'unused', one.dispatchEvent(new Event('input', { bubbles: true }))))(document.querySelector('dialog [name=name]'))`)
	u.awaitText("dialog [role=status]", "own schedules of snapshots and backups", "attachments")
	u.awaitScript(closeDialog)

	title, command := "Restore in place backup "+backup+" of volume/db", "cairn backup restore vault volume/db@"+backup+" --in-place"
	u.runInProject("cairn volume attach db --host web1")
	u.click(title)
	u.awaitText("dialog", command)
	u.awaitScript(`(document.querySelector('dialog [name=sure]').click(), document.querySelector('dialog button.main').click(), true)`)
	u.awaitText("dialog [role=alert]", "is attached to host web1")
	u.awaitScript(closeDialog)
	u.runInProject("cairn volume detach db --host web1")

	u.submit(title, command)
	u.awaitText("dialog [role=status]", "The task has started", "cairn volume revert db before-restore-")
	undo := runActionForResult(u.page, chromedp.Evaluate[string](`document.querySelector('dialog [role=status] code').textContent`))
	u.awaitScript(closeDialog)
	u.runInProject("cairn task wait volume/db")
	if task := u.getShare(u.project, "volume/db").GetTask(); task.GetKind() != "restore" || task.GetState() != "succeeded" || task.GetSnapshot() == "" {
		u.t.Errorf("task = %v, want a restore with a safety snapshot", task)
	}
	u.runShell(undo + " --yes")
}

// testBackupSchedule checks that an unreadable repository does not look like an empty one.
func (u dailyUser) testBackupSchedule(repository string) {
	u.goToPage("share/" + u.getShare(u.project, "docs").GetId())
	u.perform("Schedule backups of share/docs", "cairn backup schedule docs 1d --keep 14x1d,8x1w --to vault")
	u.awaitText("[aria-label=Schedules]", "backups to vault")
	u.goToPage("schedules")
	u.awaitScript(fmt.Sprintf(hasRunTimes, "backups to vault"))
	u.perform("Edit the backup schedule of share/docs", "cairn backup schedule docs 1d --keep 5 --to vault", "keep", "5")
	u.awaitNoText("tbody", "14x1d")
	u.checkAppearance("schedules")
	u.goToPage("backups")
	u.awaitText("tbody", "share/docs", "schedule")

	u.mustSucceed(os.Rename(repository, repository+".gone"))
	u.goToPage("schedules")
	u.awaitText("tbody", "unknown", "repository vault")
	u.checkAppearance("schedules-unreadable")
	u.perform("Remove the backup schedule of share/docs", "cairn backup schedule docs inherit")
	u.awaitText("main", "There is no schedule yet")
	u.goToPage("backups")
	u.awaitText("main [role=alert]", "repository vault: was not listed")
	u.checkAppearance("backups-unreadable")
	u.mustSucceed(os.Rename(repository+".gone", repository))
}

func (u dailyUser) testNetworks() {
	u.runInProject("cairn security-service create corp ldap --servers 127.0.0.1 --ou dc=example,dc=com")
	u.goToPage("networks")
	u.perform("Create a share network", "cairn share-network create "+u.project+"-net --cidr 192.168.0.0/24 --allocation 192.168.0.10-192.168.0.19",
		u.withProject("name", u.project+"-net", "cidr", "192.168.0.0/24", "allocation", "192.168.0.10-192.168.0.19", "gateway", "192.168.0.1")...)
	name := u.project + "-net"
	u.follow(name)
	u.perform("Add a subnet to "+name, "--segment overlay:vxlan --zone b", "cidr", "fd00::/64", "allocation", "fd00::10-fd00::19", "segment", "overlay:vxlan", "zone", "b")
	u.perform("Attach a security service to "+name, "cairn share-network attach "+name+" corp")
	u.awaitText("main", "192.168.0.10-192.168.0.19", "192.168.0.1", "fd00::10-fd00::19", "overlay:vxlan:10", "corp", "ldap")
	u.checkAppearance("network")

	u.goToPage("shares")
	u.click("Create a share")
	u.awaitText("dialog [name=network]", name)
	u.goToPage("networks") // This closes the dialog.
	u.follow(name)
	u.perform("Detach corp from "+name, "cairn share-network detach "+name+" corp")
	u.perform("Remove the subnet for zone b from "+name, "cairn share-network remove-subnet "+name)
	u.awaitText("main", "No security service is attached")
	u.awaitNoText("main", "fd00::")
	u.perform("Delete share network "+name, "cairn share-network delete "+name)
	u.goToPage("networks")
	u.awaitText("main", "There is no share network yet")
}

func (u dailyUser) testTokens() {
	u.goToPage("tokens")
	u.submit("Create an API token", "cairn user token create ci --ttl 7d --role reader --project "+u.project, "name", "ci", "days", "7", "role", "reader", "project", u.project)
	u.awaitText("dialog [role=status]", "shown only once", "cairn")
	u.awaitScript(`document.activeElement.textContent === 'Close'`)
	u.runActions(chromedp.Click(chromedp.CSS("dialog .buttons button")))
	u.awaitText("tbody", "ci", "reader", u.project)
	u.checkAppearance("tokens")
	u.perform("Delete token ci of "+u.name, "cairn user token delete ci")
	u.awaitText("main", "There is no API token yet")
}

func (u dailyUser) testProjects() {
	u.goToPage("projects")
	for _, name := range []string{"ops", "web", "old"} {
		u.perform("Create a project", "", "name", name)
	}
	u.perform("Set the quota of project web", "cairn quota set web --shares 20 --size 2.5GiB --volumes shared --volume-size unlimited",
		"shares", "20", "bytes", "2.5", "volumes", "shared", "volumeBytes", "unlimited")
	u.perform("Edit project old", "", "description", "retired", "disabled", "on")
	u.runCLI("quota", "set", "web", "--max-share-size", "1GiB")
	u.awaitText("tbody", "0 of 20", "0B of 2.50GiB", "max-share-size: 1GiB", "retired", "disabled")
	u.runCLI("quota", "set", "--defaults", "--snapshots", "77")
	u.awaitScript(`[...document.querySelectorAll('tbody tr')].every(row => row.innerText.includes('0 of 77'))`)
	u.checkAppearance("projects")
	u.runCLI("share", "create", "left", "--size", "1MiB", "--project", "old")
	u.perform("Delete project old", "")
	u.awaitText("tbody", "deleted, but it still has data")
	u.runCLI("share", "delete", "left", "--project", "old", "--now", "--yes")
	u.awaitNoText("tbody", "deleted")
}

func (u dailyUser) testTypes() {
	u.goToPage("types")
	u.perform("Create a type", "cairn type create gold --format files --spec recycle_bin=30d --spec snapshot_support=true --private --allow web",
		"name", "gold", "specs", "snapshot_support = true\n\nrecycle_bin=30d\n", "projects", "web")
	u.awaitText("tbody", "gold", "recycle_bin=30d")
	u.perform("Edit type/gold", "--remove recycle_bin --remove revert_to_snapshot_support --allow ops --deny web", "specs", "snapshot_support=true\ndriver=dir", "projects", "ops")
	u.awaitText("tbody", "driver=dir", "ops")
	u.awaitNoText("tbody", "recycle_bin=30d")
	u.perform("Schedule snapshots of type/gold", "cairn schedule set type/gold 1h --keep 24x1h,14x1d")
	u.checkAppearance("types")
	u.runInProject("cairn quota set ops --snapshots 0 >/dev/null; cairn share create full --size 1MiB --type gold")
	u.goToPage("schedules")
	u.awaitText("main .conditions", "share/full", "quota")
	u.awaitText("#health summary", "1 problem")
	u.runInProject("cairn share delete full --now --yes")
	u.runCLI("quota", "set", "ops", "--snapshots", "unlimited")
	u.perform("Remove the snapshot schedule of type/gold", "cairn schedule delete type/gold")
	u.goToPage("types")
	u.perform("Delete type/gold", "cairn type delete gold")
	u.awaitNoText("tbody", "gold")
}

// annPassword has spaces at both ends, which a dialog must not remove.
const annPassword = " second secret "

func (u dailyUser) testUsers() {
	u.goToPage("users")
	u.perform("Add a user", "cairn user add ann", "name", "ann", "password", "first secret")
	u.perform("Add a user", "cairn user add bob", "name", "bob")
	u.perform("Set the password of ann", "cairn user password ann", "password", annPassword)
	u.perform("Grant a role to ann", "cairn user grant ann web member", "project", "web")
	u.perform("Grant a role to bob", "cairn user grant bob ops reader", "project", "ops", "role", "reader")
	u.perform("Make admin: bob", "")
	u.perform("Disable user bob", "")
	u.awaitText("tbody", "member of web", "reader of ops", "disabled", "password", "certificate")
	u.checkAppearance("users")
	u.perform("Enable user bob", "")
	u.perform("Revoke the role admin of bob", "")
	u.perform("Revoke the roles of bob in ops", "cairn user revoke bob ops")
	u.awaitNoText("tbody", "disabled")
	if roles := u.runCLI("user", "roles", "bob", "-H"); strings.Contains(roles, "admin") || strings.Contains(roles, "reader") {
		u.t.Errorf("bob still has roles: %s", roles)
	}
	u.perform("Delete user bob", "cairn user delete bob")
	u.awaitNoText("tbody", "bob")
}

func (u dailyUser) testMemberLacksAdministration() {
	u.checkEveryPage("")
	if menu := u.innerText("#pages"); strings.Contains(menu, "Users") {
		u.t.Errorf("a member's menu has the page Users: %s", menu)
	}
	for page, text := range map[string]string{"projects": "of 20", "types": "replicated"} {
		u.goToPage(page)
		u.awaitText("tbody", text)
		if button := u.innerText("main .act"); button != "" {
			u.t.Errorf("page %s offers a member the action %s", page, button)
		}
	}
}

// testOwnPassword logs in as the user that testUsers added, visits the pages with roles in one and
// in two projects, and changes the password.
func (u dailyUser) testOwnPassword() {
	u.runActions(chromedp.Click(chromedp.CSS("#session button")))
	u.awaitText("main", "Log in")
	u.submitLogin("user", "ann", "password", annPassword)
	u.awaitText("#session", "ann, member of web")
	u.checkEveryPage("")
	u.goToPage("shares")
	u.awaitText("tbody", "docs")

	u.runCLI("user", "grant", "ann", "ops", "reader")
	u.runActions(chromedp.Reload())
	u.awaitText("#session", "ann, member of web, reader of ops")
	u.awaitText("thead", "Project")
	u.checkEveryPage("")
	u.submit("Change password", "", "oldPassword", annPassword, "password", "third secret")
	u.awaitText("main", "Log in")
	u.submitLogin("user", "ann", "password", "third secret")
	u.awaitText("#session", "ann, member of web")
}
