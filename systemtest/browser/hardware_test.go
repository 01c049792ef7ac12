package browser

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestCapacityNodesAndDisks creates what the console says fits, and then adds, replaces and retires
// disks and nodes. Each pool has 10 GiB.
func TestCapacityNodesAndDisks(t *testing.T) {
	executable := findChromium(t)
	s := &consoleFixture{cluster: startCluster(t)}
	s.page = openBrowser(t, executable)
	s.node = s.cluster.Servers()[0]
	u := s.logIn("default", true)
	u.testRoom()
	u.testReplaceAndRetireDisk()
	u.testAddAndRetireNode()
	u.testDeadNode()
}

func (u dailyUser) closeDialog() {
	u.t.Helper()
	u.awaitScript(`(document.querySelector('dialog')?.close(), !document.querySelector('dialog'))`)
}

func (u dailyUser) createShareIn(pool, name string, size int64) {
	u.t.Helper()
	api, err := u.cluster.API()
	u.mustSucceed(err)
	_, err = api.Shares().CreateShare(u.t.Context(), &pb.CreateShareRequest{Name: name, Size: size, Pool: pool})
	u.mustSucceed(err)
	u.mustSucceed(u.cluster.AwaitServed(u.t.Context(), name))
}

func (u dailyUser) testRoom() {
	u.createShareIn("n2/data", "docs", 7800<<20) // This leaves 2.383 GiB.
	u.goToPage("cluster")
	u.awaitText(".tiles", "Room for volumes", "2.38GiB", "of type mirrored, with 3 replicas", "of type replicated, with 2 replicas", "at most 10GiB each")
	u.checkAppearance("room")
	if list := u.runCLI("type", "list"); !strings.Contains(list, "2.38GiB") {
		u.t.Errorf("the CLI shows another size:\n%s", list)
	}

	u.goToPage("volumes")
	u.submit("Create a volume", "cairn volume create one --size 1MiB --type volume", "name", "one", "amount", "1", "unit", "MiB", "type", "volume")
	u.awaitText("tbody", "one")
	u.click("Create a volume")
	u.awaitText("dialog", "--type mirrored", "the failure of a disk or node loses no data", "up to 2.38GiB")
	u.checkAppearance("create")
	u.setFields("type", "volume")
	u.awaitText("dialog .notice", "the data is lost with its disk")
	u.setFields("type", "mirrored", "name", "db", "amount", "2.39")
	u.runActions(chromedp.Click(chromedp.CSS("dialog button.main")))
	u.awaitText("dialog [role=alert]", "no pool fits")
	u.closeDialog()
	u.perform("Create a volume", "cairn volume create db --size 2.38GiB --type mirrored", "name", "db", "amount", "2.38")
	u.runCLI("volume", "delete", "db", "--now", "--yes")

	u.runCLI(strings.Fields("access allow docs user ann rw")...)
	u.goToPage("share/" + u.getShare("default", "docs").GetId())
	u.submit("Set the password of ann for share/docs", "cairn access reset-password docs ann")
	u.awaitText("dialog [role=status]", "The password of ann")
	u.closeDialog()

	// The diagnosis stays as the user has left it when the page changes.
	u.awaitScript(`document.querySelector('.why')?.open === false`)
	u.runActions(chromedp.Click(chromedp.CSS(".why summary")))
	u.runCLI("share", "set", "docs", "--description", "changed")
	u.awaitText("main", "changed", "cairn why share/docs")
	u.runCLI("share", "delete", "docs", "--now", "--yes")
}

func (u dailyUser) testReplaceAndRetireDisk() {
	server, disk := u.cluster.Server("n2"), filepath.Join(u.t.TempDir(), "second")
	u.runCLI("pool", "add", "n2/second", disk, "--max-size", "1GiB")
	u.createShareIn("n2/second", "lost", 1<<20)
	u.mustSucceed(server.Stop(u.t.Context()))
	u.mustSucceed(os.RemoveAll(disk))
	u.mustSucceed(os.Mkdir(disk, 0o700))
	u.mustSucceed(u.cluster.Revive(u.t.Context(), server))

	u.goToPage("node/n2")
	u.click("Replace the disk of pool n2/second")
	u.awaitText("dialog", "Lost, because there is no other replica", "default/lost")
	u.checkAppearance("replace")
	u.closeDialog()
	u.perform("Replace the disk of pool n2/second", "cairn pool replace n2/second")
	u.runCLI("share", "delete", "lost", "--now", "--yes")

	u.createShareIn("n2/second", "moved", 1<<20)
	u.goToPage("pools")
	u.perform("Retire pool n2/second", "cairn pool retire n2/second")
	u.awaitScript(`[...document.querySelectorAll('tbody tr')].some(row => /retiring/.test(row.innerText) && row.cells[7].innerText === '0')`)
	u.perform("Remove pool n2/second", "cairn pool remove n2/second")
	u.awaitNoText("tbody", "second")
}

func (u dailyUser) testAddAndRetireNode() {
	server, err := u.cluster.Prepare()
	u.mustSucceed(err)
	u.goToPage("cluster")
	u.submit("Add a node", "cairn node token create --name n4", "name", "n4")
	u.awaitText("dialog [role=status] code", "cairn node join")
	u.mustSucceed(u.cluster.Enrol(u.t.Context(), server, strings.Fields(u.innerText("dialog [role=status] code"))[3]))
	u.mustSucceed(u.cluster.Revive(u.t.Context(), server))
	u.closeDialog()

	u.goToPage("node/n4")
	u.awaitText("main", "Version", "provisioned")
	u.createShareIn("n4/data", "kept", 1<<20)
	u.perform("Retire node n4", "cairn node retire n4")
	u.perform("Remove node n4", "cairn node remove n4")
	u.goToPage("cluster")
	u.awaitText("main", "3 of 3 nodes up")
	u.mustSucceed(u.cluster.AwaitServed(u.t.Context(), "kept"))
}

func (u dailyUser) testDeadNode() {
	u.createShareIn("n3/data", "alone", 1<<20)
	u.mustSucceed(u.cluster.AwaitVoters(u.t.Context(), 3))
	u.mustSucceed(u.cluster.Server("n3").Kill())
	u.awaitText(".tiles", "of 20GiB", "in 2 of 3 pools")
	u.goToPage("node/n3")
	u.awaitScript(`document.querySelector('.why')?.open === true`)
	u.click("Remove node n3")
	u.awaitText("dialog", "will be lost", "alone", "cairn node remove n3 --force")
	u.closeDialog()
	u.submit("Replace node n3", "cairn node token create --name n3 --rejoin")
	u.awaitText("dialog [role=status]", "mount its pools")
	u.awaitText("dialog [role=status] code", "cairn node join")
}
