package browser

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/browser"
	"github.com/chromedp/chromedp"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// oddDirectory is a name that needs escaping in HTML, URLs and shells, and is not valid UTF-8.
const oddDirectory = "<img src=x> 100% #1+?&'\xff"

// filesFixture is a browser and the share web/docs with the snapshot monday.
type filesFixture struct {
	*consoleFixture
	report    []byte
	downloads string // directory in which the browser saves files
}

// TestSnapshotFilesInBrowser browses a snapshot and a backup, and downloads files as an administrator
// and as a member. A reader can do neither.
func TestSnapshotFilesInBrowser(t *testing.T) {
	executable := findChromium(t)
	_, repository := newRepository(t)
	s := filesFixture{consoleFixture: &consoleFixture{cluster: startCluster(t, repository)}, report: make([]byte, 1<<20+1), downloads: t.TempDir()}
	s.page = openBrowser(t, executable)
	s.createSnapshot()
	_, err := chromedp.Call(s.ctx, browser.SetDownloadBehavior, browser.SetDownloadBehaviorParams{Behavior: "allow", DownloadPath: s.downloads})
	s.mustSucceed(err)

	s.openURL(s.createLoginLink())
	s.awaitText("#session", "admin")
	s.testBrowseAndDownload(" --project web")
	s.checkAppearance("files-odd")
	s.follow("monday")
	s.awaitText("main", "6 items", "latest → report €.html", "1.00MiB")
	s.checkAppearance("files")
	root := runActionForResult(s.page, chromedp.Evaluate[string]("location.hash.slice(2)"))
	s.testLargeDirectory()

	s.logInAs("reader")
	s.goToPage("share/" + s.docs)
	s.awaitText("main", "monday")
	if strings.Contains(s.innerText("main"), "Browse") {
		t.Error("a reader is offered the files")
	}
	s.goToPage(root)
	s.awaitText("main [role=alert]", "reader")

	s.logInAs("member")
	s.testBrowseAndDownload("")
	s.testBackupFiles()
	s.goToPage(root + "nothing")
	s.awaitText("main [role=alert]", "path nothing: not found")
	s.awaitText("main", "Files of docs", "Try again")
	s.checkAppearance("files-error")
	s.goToPage(root + "empty")
	s.awaitText("main", "The directory is empty")

	s.goToPage(root)
	s.awaitText("main", "Files of docs", "6 items")
	s.follow("notes") // A download must not end the page's live updates.
	s.expectDownload("notes", nil)
	s.runCLI("snapshot", "delete", "docs", "monday", "--project", "web", "--yes")
	s.awaitText("main", "This snapshot does not exist or was deleted")
	s.allowConsoleErrors("404")
	runActionForResult(s.page, chromedp.Evaluate[bool](`document.querySelector('[aria-label="Download notes"]').click(), true`))
	s.runActions(chromedp.WaitReady("body > pre"))
	s.awaitText("body", "snapshot", "not found")
}

// createSnapshot writes to the pool, because WebDAV can create neither links nor invalid UTF-8.
func (s *filesFixture) createSnapshot() {
	s.runCLI("share", "create", "docs", "--size", "1GiB", "--project", "web")
	docs := s.getShare("web", "docs")
	s.docs, s.serving = docs.GetId(), s.cluster.Server(docs.GetReplicas()[0].GetNode())
	for _, server := range s.cluster.Servers() {
		if server != s.serving {
			s.node = server
		}
	}
	root := filepath.Join(s.serving.PoolDir(), docs.GetReplicas()[0].GetId(), "data") + "/"
	rand.Read(s.report)
	copy(s.report, "<script>console.error('the file was rendered')</script>")
	s.mustSucceed(errors.Join(
		os.Mkdir(root+oddDirectory, 0o700), os.Mkdir(root+"many", 0o700), os.Mkdir(root+"empty", 0o700),
		os.WriteFile(root+"report €.html", s.report, 0o600), os.WriteFile(root+"notes", nil, 0o600),
		os.WriteFile(root+oddDirectory+"/odd\xfe.txt", []byte("odd"), 0o600), os.Symlink("report €.html", root+"latest")))
	for i := range 5001 {
		s.mustSucceed(os.WriteFile(fmt.Sprintf("%smany/file-%04d", root, i), nil, 0o600))
	}
	s.runCLI("snapshot", "create", "docs", "monday", "--project", "web")
}

func (s *filesFixture) logInAs(role string) {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "user.toml")
	s.runCLI("user", "create", "web-"+role, "--role", role, "--project", "web", "--out", file)
	link, err := tool.NewMachine().Run(s.t.Context(), tool.Cmd{Name: binary, Args: []string{"user", "login", "--config", file}})
	s.mustSucceed(err)
	s.openURL(strings.TrimSpace(string(link.Stdout)))
	s.awaitText("#session", "web-"+role)
}

// follow clicks the link or button whose text starts with the given one.
func (s *filesFixture) follow(text string) {
	s.t.Helper()
	s.awaitScript(fmt.Sprintf(`(one => Boolean(one) && (one.click(), true))
		([...document.querySelectorAll('main :is(a, button:enabled):not([hidden])')].find(one => one.textContent.startsWith(%q)))`, text))
}

// expectDownload waits until the browser has saved a file, compares it, and removes it.
func (s *filesFixture) expectDownload(name string, want []byte) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 45*time.Second)
	defer cancel()
	file := filepath.Join(s.downloads, name)
	s.mustSucceed(local.Await(ctx, "the download of "+name, func(context.Context) (bool, error) {
		got, err := os.ReadFile(file)
		return err == nil && bytes.Equal(got, want), err
	}))
	s.mustSucceed(os.Remove(file))
}

func (s *filesFixture) testBrowseAndDownload(flags string) {
	s.goToPage("share/" + s.docs)
	s.follow("Browse")
	s.awaitText("main", "Files of docs", "cairn snapshot files docs monday"+flags+" /")
	s.follow("report €.html")
	s.expectDownload("report €.html", s.report)
	s.follow("<img src=x>")
	s.awaitText("main", "docs / monday / <img src=x> 100% #1+?&'\ufffd", `monday`+flags+` $'/<img src=x> 100% #1+?&\x27\xff'`)
	s.follow("odd")
	s.expectDownload("odd_.txt", []byte("odd"))
}

func (s *filesFixture) testLargeDirectory() {
	s.follow("many/")
	s.awaitText("main", "1 to 100 of 5,000 items", "has more entries")
	s.saveScreenshot("files-many")
	s.follow("Load more")
	s.awaitText("main", "of 5,001 items")
	s.follow("Next")
	s.awaitText("main", "101 to 200", "file-0100")
	if text := s.innerText("main"); strings.Contains(text, "more") {
		s.t.Errorf("the complete directory offers more entries: %.400s", text)
	}
}

func (s *filesFixture) testBackupFiles() {
	s.runCLI("backup", "create", "docs", "--to", "vault", "--project", "web")
	s.goToPage("backups")
	s.follow("Browse")
	s.awaitText("main", "cairn backup files vault ", "6 items", "latest → report €.html")
	s.checkAppearance("backup-files")
	s.follow("report €.html")
	s.expectDownload("report €.html", s.report)
	s.follow("<img src=x>")
	s.follow("odd")
	s.expectDownload("odd_.txt", []byte("odd"))
	s.follow("docs@")
	s.testLargeDirectory()

	file := filepath.Join(s.t.TempDir(), "archive")
	s.runCLI("backup", "download", "vault", "docs", "many", file, "--project", "web")
	want, err := os.ReadFile(file)
	s.mustSucceed(err)
	s.follow("Download this directory")
	s.expectDownload("many.tar.gz", want)
}
