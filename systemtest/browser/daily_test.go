package browser

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestDailyActions takes a share and a volume through their life in the console, first as an
// administrator and then as a member of a project.
func TestDailyActions(t *testing.T) {
	executable := findChromium(t)
	s := &consoleFixture{cluster: startCluster(t)}
	s.page = openBrowser(t, executable)
	s.node = s.cluster.Servers()[0]
	s.openURL(s.createLoginLink())
	s.awaitText("main", "Healthy", "Disks", "No running tasks")
	s.checkAppearance("cluster-empty")
	s.testGraphShowsHoverValue()
	s.testMountCommands()
	s.testButtonNamesContainLabels()
	s.testBehindProxy()

	for _, project := range []string{"ops", "web"} {
		user := s.logIn(project, project == "ops")
		if user.isAdmin {
			user.goToPage("projects")
			user.perform("Create a project", "", "name", project)
		}
		user.testOffersOnlyServedProtocols()
		user.testShare()
		user.testVolume()
		user.testSeveralRows()
		user.testUnplacedShare()
	}
}

// testMountCommands checks the protocols that the test cluster does not serve.
func (s *consoleFixture) testMountCommands() {
	const ann, host = `{ kind: 'user', who: 'ann', login: 'shop+ann' }`, `{ kind: 'ip', who: '10.0.0.7' }`
	for name, test := range map[string]struct{ protocol, locations, rule, want string }{
		"NFS":             {"nfs", "10.0.0.1:/srv/cairn/ID", host, "mkdir -p /mnt/docs && mount -t nfs -o hard 10.0.0.1:/srv/cairn/ID /mnt/docs"},
		"NFS with a port": {"nfs", "nfs://[fd00::1]:2050/srv/cairn/ID", host, "mount -t nfs -o hard,vers=4,port=2050 '[fd00::1]:/srv/cairn/ID' /mnt/docs"},
		"SMB user":        {"smb", "smb://10.0.0.1:4450/ID", ann, "mount -t cifs -o username=shop+ann,hard,port=4450 //10.0.0.1/ID /mnt/docs"},
		"SMB guest":       {"smb", "smb://10.0.0.1/ID", host, "mount -t cifs -o guest,hard //10.0.0.1/ID /mnt/docs"},
		"Windows":         {"smb", "smb://10.0.0.1/ID smb://10.0.0.1/shop~docs", ann, `net use Z: \\10.0.0.1\shop~docs /user:shop+ann *`},
		// The line for Windows, which has no safe quotes, would come between these two.
		"special characters": {"webdav", "https://n1/ID/", `{ kind: 'user', who: "o'neil $x" }`, `-o 'username=o'\''neil $x' https://n1/ID/ /mnt/docsCopymacOS`},
	} {
		script := fmt.Sprintf(`import('./connect.js').then(module => module.renderConnection(
			{ id: 'ID', name: 'docs', protocol: %q, locations: %q.split(' ').map(url => ({ url })) }, [%s])[0].textContent)`, test.protocol, test.locations, test.rule)
		if got := runActionForResult(s.page, chromedp.Evaluate[string](script, chromedp.EvalAwaitPromise)); !strings.Contains(got, test.want) {
			s.t.Errorf("%s: got %q, want %q in it", name, got, test.want)
		}
	}
}

// testOffersOnlyServedProtocols relies on a test cluster without NFS and SMB.
func (u dailyUser) testOffersOnlyServedProtocols() {
	u.goToPage("shares")
	u.click("Create a share")
	u.awaitScript(`[...document.querySelectorAll('dialog [name=protocol] option')].map(option => option.value).join() === ',webdav'`)
	u.closeDialog()
}

// testButtonNamesContainLabels checks every action, because users of speech input say the visible
// label of a button.
func (s *consoleFixture) testButtonNamesContainLabels() {
	const script = `import('./site.js').then(site => [...site.actionsByName.values()]
		.filter(action => !action.title({ name: 'share/x', grant: {} }).includes(action.label)).map(action => action.name).join(' '))`
	if names := runActionForResult(s.page, chromedp.Evaluate[string](script, chromedp.EvalAwaitPromise)); names != "" {
		s.t.Errorf("the titles of these actions lack their label: %s", names)
	}
}

// create creates a share or volume of 64 MiB, and opens its page.
func (u dailyUser) create(noun, name, flags string, fields ...string) {
	u.t.Helper()
	fields = append(fields, "name", name, "amount", "64", "unit", "MiB")
	if u.isAdmin {
		fields = append(fields, "project", u.project)
	}
	u.goToPage(noun + "s")
	u.perform("Create a "+noun, fmt.Sprintf("cairn %s create %s --size 64MiB%s", noun, name, flags), fields...)
	u.goToPage(noun + "/" + u.getShare(u.project, noun+"/"+name).GetId())
}

// removeStandby waits for the standby of share/docs, and removes it.
func (u dailyUser) removeStandby() {
	u.awaitScript(`document.querySelectorAll('[aria-label=Replicas] tbody tr').length === 2`)
	standby := u.getShare(u.project, "docs").GetReplicas()[1].GetNode()
	u.perform("Remove the replica of share/docs on "+standby, "cairn replica remove docs "+standby+" --force", "force", "on")
	u.awaitScript(`document.querySelectorAll('[aria-label=Replicas] tbody tr').length === 1`)
}

func (u dailyUser) testShare() {
	u.create("share", "docs", " --proto webdav --type default", "protocol", "webdav", "type", "default")
	id := u.getShare(u.project, "docs").GetId()
	u.awaitText("main", "How to connect", "mount -t davfs -o username=USER https://", "/shares/"+id+"/ /mnt/docs", "net use Z:")
	u.perform("Extend share/docs", "cairn share extend docs 0.125GiB", "amount", "0.125", "unit", "GiB")
	u.awaitText(".tile", "128MiB")
	u.perform("Change the type of share/docs", "cairn share set docs --type replicated", "type", "replicated")
	u.awaitText(".facts", "replicated")
	u.removeStandby() // The cluster adds one for the new type.
	u.perform("Add a replica of share/docs", "cairn replica add docs")
	u.removeStandby()

	u.perform("Allow access to share/docs", "cairn access allow docs ip 192.0.2.7 rw", "who", "192.0.2.7")
	u.perform("Deny ip 192.0.2.7 access to share/docs", "cairn access deny docs ip 192.0.2.7")
	u.awaitScript(`!document.querySelector('[aria-label^="Deny ip"]')`)

	u.perform("Take a snapshot of share/docs", "cairn snapshot create docs one", "name", "one")
	u.perform("Revert share/docs to one", "cairn share revert docs one")
	u.awaitScript(`document.querySelector('main').textContent.includes('revert to snapshot one, succeeded')`)
	u.perform("Clone snapshot one of share/docs", "cairn share create old --from-snapshot docs/one", "name", "old")
	u.perform("Clone share/docs", "cairn share create new --from docs", "name", "new")
	if old, clone := u.getShare(u.project, "old"), u.getShare(u.project, "new"); old.GetSourceSnapshot() == "" || clone.GetSourceShare() != id {
		u.t.Errorf("the clones lack their sources: %v and %v", old, clone)
	}
	u.perform("Delete snapshot one of share/docs", "cairn snapshot delete docs one")
	u.awaitText("main", "No snapshots yet")

	u.runCLI("share", "move", "docs", "--cut-over", "manual", "--wait=false", "--project", u.project)
	u.perform("Cancel task: move of share/docs", "cairn task cancel ")
	if move := u.getShare(u.project, "docs").GetMove(); move.GetState() != "cancelled" {
		u.t.Errorf("move = %v, want it cancelled", move)
	}

	u.perform("Delete share/docs", "cairn share delete docs")
	u.goToPage("deleted")
	u.perform("Restore share/docs", "cairn share restore "+id+" --as back", "name", "back")
	if restored := u.getShare(u.project, "back").GetId(); restored != id {
		u.t.Errorf("the restored share has the ID %s, want %s", restored, id)
	}
}

func (u dailyUser) testVolume() {
	u.create("volume", "db", " --type mirrored")
	u.perform("Scrub volume/db", "cairn volume scrub db")
	u.awaitText("main", "Last scrub")
	u.submit("Attach volume/db to a host", "cairn volume attach db --host vm1", "host", "vm1")
	u.awaitText("dialog", "vm1 connects to this URL", "nbd")
	u.checkAppearance("attach")
	u.runActions(chromedp.Click(chromedp.CSS("dialog .buttons button")))
	u.awaitText("[aria-label=Attachments]", "vm1", "active")
	u.checkAppearance("volume")
	u.goToPage("volumes")
	u.awaitText("tbody", "vm1", "nbd", "mirrored")
	u.goToPage("volume/" + u.getShare(u.project, "volume/db").GetId())
	u.perform("Detach volume/db from vm1", "cairn volume detach db --host vm1")
	u.awaitText("main", "No host is attached")
	u.perform("Clone volume/db", "cairn volume create db2 --from db", "name", "db2")
	if clone := u.getShare(u.project, "volume/db2"); clone.GetType() != "mirrored" {
		u.t.Errorf("the clone has the type %q, want that of its source", clone.GetType())
	}
}

func (u dailyUser) testUnplacedShare() {
	api, err := u.cluster.API()
	u.mustSucceed(err)
	recorded, err := api.Shares().RecordUnplacedShare(u.t.Context(), &pb.RecordUnplacedShareRequest{
		Project: u.project, Attributes: &pb.CreateShareRequest{Type: "default", DisplayName: new("Too big")}, Reason: "no pool fits",
	})
	u.mustSucceed(err)
	id := recorded.GetShare().GetId()
	u.goToPage("unplaced")
	u.awaitText("tbody", "Too big", "no pool fits")
	u.perform("Delete share/"+id, "cairn share delete "+id)
	u.awaitText("main", "No failed request is recorded")
}

// testSeveralRows deletes three shares, of which one is protected, and then erases them.
func (u dailyUser) testSeveralRows() {
	u.runCLI("share", "set", "new", "--protected", "--project", u.project)
	u.goToPage("shares")
	u.awaitText("main", "3 shares")
	u.click("Select all rows on this page")
	u.submit("Delete: 3 selected rows", "cairn share delete old")
	u.awaitText("dialog", "2 succeeded, 1 failed", "protected")
	u.runCLI("share", "set", "new", "--protected=false", "--project", u.project)
	// The second attempt would fail if it repeated the calls that succeeded.
	u.runActions(chromedp.Click(chromedp.CSS("dialog button.main")))
	u.awaitScript(`!document.querySelector('dialog')`)
	u.awaitText("main", "0 shares")

	u.goToPage("deleted")
	u.awaitText("main", "3 items")
	u.checkAppearance("deleted")
	u.perform("Erase share/old", "--now")
	u.awaitText("main", "2 items")
	u.click("Select back")
	u.click("Select new")
	u.perform("Erase: 2 selected rows", "--now")
	u.awaitText("main", "The recycle bin is empty")
}
