package browser

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// TestOpenFilesInBrowser lets a member close a file that an SMB client has open.
func TestOpenFilesInBrowser(t *testing.T) {
	executable := findChromium(t)
	if _, err := exec.LookPath("smbd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and smbd: apt-get install samba libnss-wrapper")
	}
	s := &consoleFixture{cluster: startCluster(t)}
	s.page, s.node = openBrowser(t, executable), s.cluster.Servers()[0]
	s.enableSMB(s.cluster.Servers()[1])
	member := s.logIn("web", false)
	s.runCLI("share", "create", "docs", "--size", "64MiB", "--proto", "smb", "--project", "web")
	var allowed struct {
		Password struct{ Who, Password string }
	}
	s.mustSucceed(json.Unmarshal([]byte(s.runCLI("access", "allow", "docs", "user", "ann", "rw", "--project", "web", "-o", "json")), &allowed))
	docs := s.getShare("web", "docs")
	_, share, err := samba.Connect(t.Context(), docs.GetLocations()[0].GetUrl(), allowed.Password.Who, allowed.Password.Password, netip.Addr{})
	s.mustSucceed(err)
	file, err := share.Create("budget.xlsx")
	s.mustSucceed(err)

	s.goToPage("share/" + docs.GetId())
	s.awaitScript(`document.querySelector('a[href^="#/open/"]')?.textContent === 'Open files'`)
	s.goToPage("open/" + docs.GetId())
	s.awaitText("main", "Open files of docs", "/budget.xlsx", "web+ann", "read and write")
	s.checkAppearance("open-files")
	member.perform("Close /budget.xlsx of web+ann", "cairn share close-files docs --path /budget.xlsx --login web+ann")
	s.awaitText("main", "No file is open")
	if _, err := file.Write([]byte("late")); err == nil {
		t.Error("a closed file accepts writes")
	}
}

// enableSMB restarts one server with SMB on a free port.
func (s *consoleFixture) enableSMB(server *local.Server) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	s.mustSucceed(err)
	section := fmt.Sprintf("[smb]\nport = %d\nignore_size = true\n\n[[pool]]", listener.Addr().(*net.TCPAddr).Port)
	text, err := os.ReadFile(server.File)
	s.mustSucceed(errors.Join(err, listener.Close()))
	s.mustSucceed(os.WriteFile(server.File, []byte(strings.Replace(string(text), "[[pool]]", section, 1)), 0o600))
	s.mustSucceed(errors.Join(server.Stop(s.ctx), server.Start(), s.cluster.AwaitUp(s.ctx, server)))
	s.t.Cleanup(func() { // A killed server would leave its mounts behind.
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		s.mustSucceed(server.Stop(ctx))
	})
}
