package browser

import (
	"encoding/base64"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// xssPayload is a share description that runs a script if a page renders it as HTML.
const xssPayload = `<img src=x onerror="document.title='tricked'">`

// consoleFixture is a cluster with sample data, and a browser in which the administrator logs in.
type consoleFixture struct {
	*page
	cluster *local.Cluster
	docs    string        // ID of a share with two replicas
	serving *local.Server // server that hosts the active replica of the share "docs"
	node    *local.Server // server whose console the browser shows; never the same as the serving field
}

func (s *consoleFixture) mustSucceed(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// nodeURL returns the URL of a path on the node that serves the console.
func (s *consoleFixture) nodeURL(path string) string { return "https://" + s.node.HTTPAddress() + path }

// createLoginLink returns a single-use login link for the node's console.
func (s *consoleFixture) createLoginLink() string {
	s.t.Helper()
	out, err := s.cluster.RunAt(s.t.Context(), []*local.Server{s.node}, "user", "login")
	s.mustSucceed(err)
	return strings.TrimSpace(string(out))
}

// runCLI runs a CLI command and returns its output.
func (s *consoleFixture) runCLI(args ...string) string {
	s.t.Helper()
	out, err := s.cluster.Run(s.t.Context(), args...)
	if err != nil {
		s.t.Fatalf("cairn %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

func (s *consoleFixture) createSampleData() {
	s.t.Helper()
	for _, line := range []string{
		"type create safe --spec replication_type=dr --spec failover=auto --spec snapshot_support=true --spec revert_to_snapshot_support=true --spec cairn:replication_interval=300ms",
		"share create docs --size 2GiB --type safe --replicas 2",
		"share create media --size 1GiB",
		"share extend media 2GiB",
		"volume create db --size 1GiB",
		"snapshot create docs monday",
		"access allow docs ip 10.1.2.0/24 ro",
		"group create shop --member share/media --member volume/db",
		"segment-range create tenants overlay:vxlan:100-199",
		"share-network create office --cidr 192.168.0.0/24 --allocation 192.168.0.10-192.168.0.19",
	} {
		s.runCLI(strings.Fields(line)...)
	}
	s.runCLI("share", "set", "docs", "--description", xssPayload)
	docs := s.getShare("default", "docs")
	s.docs = docs.GetId()
	s.serving = s.cluster.Server(docs.GetReplicas()[0].GetNode())
	for _, server := range s.cluster.Servers() {
		if server != s.serving {
			s.node = server
		}
	}
}

func (s *consoleFixture) getShare(project, share string) *pb.Share {
	s.t.Helper()
	api, err := s.cluster.API()
	s.mustSucceed(err)
	found, err := api.Shares().GetShare(s.t.Context(), &pb.GetShareRequest{Project: project, Share: share})
	s.mustSucceed(err)
	return found.GetShare()
}

// openURL loads a URL from a blank page, as if the user had typed it.
func (s *consoleFixture) openURL(url string) {
	s.t.Helper()
	s.runActions(chromedp.Navigate("about:blank"), chromedp.Navigate(url))
}

// goToPage navigates to a console page by changing the URL fragment, as the console's links do.
func (s *consoleFixture) goToPage(page string) {
	s.t.Helper()
	runActionForResult(s.page, chromedp.Evaluate[string]("location.hash = '#/"+page+"'"))
}

// TestConsoleInBrowser logs in, visits every page, kills nodes while pages are open, and logs out.
// No page may report an error.
func TestConsoleInBrowser(t *testing.T) {
	executable := findChromium(t)
	s := &consoleFixture{cluster: startCluster(t)}
	s.page = openBrowser(t, executable)
	s.createSampleData()

	s.openURL(s.nodeURL("/console/"))
	s.awaitText("main", "Log in", "cairn user login")
	link := s.createLoginLink()
	s.openURL(link)
	s.awaitText("#session", "admin")
	s.awaitText("main", "Healthy", "n1", "n2", "n3", "is the leader", "10GiB", "docs")

	for page, words := range map[string][]string{
		"shares":            {"docs", "media", "available", "2GiB", "2 shares"},
		"volumes":           {"db", "1 volume"},
		"snapshots":         {"monday", "docs"},
		"groups":            {"shop", "share/media", "volume/db"},
		"networks":          {"office", "192.168.0.0/24", "overlay:vxlan:100"},
		"servers":           {"There is no share server yet"},
		"tasks":             {"extend", "succeeded", "media"},
		"events":            {"docs", "share.created", "admin"},
		"cluster":           {"Room for shares", "Disks", "IOPS", "Throughput", "Latency", "Busiest", "Fullest", "volume/db"},
		"pools":             {"3 pools", "n2/data", "healthy"},
		"deleted":           {"The recycle bin is empty"},
		"node/n2":           {"Can it be stopped?", "cairn node ok-to-stop n2", "Used · n2/data", "cairn history node/n2"},
		"share/" + s.docs:   {"docs", xssPayload, "active", "in sync", "monday", "10.1.2.0/24", "Diagnosis", "Used · ", "Lag · "},
		"share/not-a-share": {"not-a-share"},
	} {
		s.goToPage(page)
		s.awaitText("main", words...)
		s.checkAppearance(strings.NewReplacer(s.docs, "docs", "/", "-").Replace(page))
	}
	s.testSearchFilter()
	s.testShareFilesCannotRunScripts()
	s.testConsoleActions()
	s.testNodeFailures()
	s.testLostQuorum()
	s.testUsedLoginLinkIsRejected(link)
	s.testMemberSeesOnlyProject()
}

// testSearchFilter filters the table of shares with the keyboard.
func (s *consoleFixture) testSearchFilter() {
	s.goToPage("shares")
	s.awaitText("main", "2 shares")
	s.runActions(chromedp.SendKeys(chromedp.CSS("#filter"), "medi"))
	s.awaitText("main", "1 share")
	if body := s.innerText("tbody"); strings.Contains(body, "docs") || !strings.Contains(body, "media") {
		s.t.Errorf("unexpected rows for the search term \"medi\": %s", body)
	}
}

// testShareFilesCannotRunScripts opens an HTML file that a user uploaded to a share. The file has
// the console's origin, so it must not be able to run scripts or read the session.
func (s *consoleFixture) testShareFilesCannotRunScripts() {
	api, err := s.cluster.API()
	s.mustSucceed(err)
	rule, err := api.Access().AllowAccess(s.t.Context(), &pb.AllowAccessRequest{Target: &pb.AccessTarget{Share: "docs"}, Kind: "user", Who: "eve", Level: "rw"})
	s.mustSucceed(err)
	s.mustSucceed(s.cluster.AwaitServed(s.t.Context(), "docs"))
	ca, err := s.cluster.CA()
	s.mustSucceed(err)
	share, password := s.nodeURL("/shares/"+s.docs+"/"), rule.GetPassword().GetPassword()
	files, err := dav.New(dav.Config{URL: share, User: "eve", Password: password, CA: ca})
	s.mustSucceed(err)
	defer files.Close()
	const trap = `<title>calm</title><script>fetch('/console/session').then(a => a.text()).then(text => { document.title = text })</script>`
	s.mustSucceed(files.Put(s.t.Context(), "trap.html", strings.NewReader(trap), int64(len(trap))))
	tab, end := chromedp.NewContext(s.ctx)
	defer end()
	headers := network.Headers{"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte("eve:"+password))}
	_, err = chromedp.Call(tab, network.SetExtraHTTPHeaders, network.SetExtraHTTPHeadersParams{Headers: headers})
	s.mustSucceed(err)
	s.mustSucceed(chromedp.Do(tab, chromedp.Navigate(share+"trap.html")))
	title, err := chromedp.Run(tab, chromedp.Title())
	s.mustSucceed(err)
	if title != "calm" {
		s.t.Errorf("a page in a share has run a script: its title is %q", title)
	}
}

// testNodeFailures kills the node that serves the console, and checks that the page reconnects. It
// then kills a share's node, and checks that the page shows the failover.
func (s *consoleFixture) testNodeFailures() {
	s.t.Helper()
	s.setColorScheme("dark")
	s.goToPage("cluster")
	s.awaitText("main", "Healthy")
	s.allowConsoleErrors("net::ERR_", "status of 503")
	s.mustSucceed(s.node.Kill())
	s.awaitText("#connection", "does not respond", s.serving.Name)
	s.saveScreenshot("gone")
	s.mustSucceed(s.cluster.Revive(s.t.Context(), s.node))
	s.runActions(chromedp.WaitNotVisible(chromedp.CSS("#connection")))
	s.awaitText("main", "Healthy")
	s.allowConsoleErrors()
	s.mustSucceed(s.serving.Kill())
	s.awaitText(".verdict", s.serving.Name+" is down")
	s.checkEveryPage("faults")
	s.goToPage("share/" + s.docs)
	s.awaitText("main", "docs", "takes over from node "+s.serving.Name)
	s.checkAppearance("taken-over")
}

// testLostQuorum kills a second node, and checks that a list does not pass for current.
func (s *consoleFixture) testLostQuorum() {
	s.goToPage("shares")
	s.awaitText("tbody", "docs")
	servers := s.cluster.Servers()
	third := servers[slices.IndexFunc(servers, func(one *local.Server) bool { return one != s.node && one != s.serving })]
	s.mustSucceed(third.Kill())
	s.awaitText("#banners", "no quorum")
	s.runActions(chromedp.Click(chromedp.CSS("#health summary")))
	s.awaitText("#health", "cannot reach a leader")
	s.checkAppearance("no-quorum")
	s.mustSucceed(third.Start())
	s.runActions(chromedp.WaitNotVisible(chromedp.CSS("#quorum")))
}

// testUsedLoginLinkIsRejected checks that a login link, such as one from a browser history, does
// not work twice.
func (s *consoleFixture) testUsedLoginLinkIsRejected(link string) {
	s.t.Helper()
	s.runActions(chromedp.Click(chromedp.CSS("#session button")))
	s.awaitText("main", "Log in")
	s.allowConsoleErrors("status of 401")
	s.openURL(link)
	s.awaitText("main", "was used before", "cairn user login")
	s.allowConsoleErrors()
}

// testMemberSeesOnlyProject checks that a project member sees the project but no cluster-wide pages
// or actions.
func (s *consoleFixture) testMemberSeesOnlyProject() {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "ann.toml")
	s.runCLI("user", "create", "ann", "--role", "member", "--project", "web", "--out", file)
	s.runCLI("share", "create", "site", "--size", "1GiB", "--project", "web")
	link, err := tool.NewMachine().Run(s.t.Context(), tool.Cmd{Name: binary, Args: []string{"user", "login", "--config", file}})
	s.mustSucceed(err)
	s.openURL(strings.TrimSpace(string(link.Stdout)))
	s.awaitText("#session", "ann, member of web")
	s.awaitText("main", "site", "1 share")
	if pages := s.innerText("#pages"); strings.Contains(pages, "Cluster") || strings.Contains(pages, "Pools") {
		s.t.Errorf("a project member sees cluster-wide pages: %s", pages)
	}
	site := s.getShare("web", "site")
	s.goToPage("share/" + site.GetId())
	s.awaitText("main", "Take a snapshot", "Allow")
	if page := s.innerText("main"); strings.Contains(page, "Move") {
		s.t.Errorf("a project member sees the Move action: %s", page)
	}
	drain := `fetch('call', { method: 'POST', body: '{"call":"NodeService/DrainNode","request":{"node":"n1"}}' }).then(answer => answer.text())`
	if response := runActionForResult(s.page, chromedp.Evaluate[string](drain, chromedp.EvalAwaitPromise)); !strings.Contains(response, "PermissionDenied") {
		s.t.Errorf("DrainNode as a project member = %s, want PermissionDenied", response)
	}
	s.runCLI("user", "delete", "ann")
	s.awaitText("main", "Log in")
}
