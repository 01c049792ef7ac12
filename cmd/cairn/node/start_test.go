package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const withDataDir = "data_dir = \"/d\"\n"

// TestParseConfigRejectsValuesThatFailStartup checks that values that a driver or the cluster would
// reject at startup are already rejected when the file is parsed.
func TestParseConfigRejectsValuesThatFailStartup(t *testing.T) {
	const named = withDataDir + "listen = \"nas1:7450\"\n"
	for name, tt := range map[string]struct{ config, want string }{
		"zone":             {withDataDir + "zone = \"a\\nb\"\n", "line 2: zone: "},
		"label":            {withDataDir + "labels = { \"\" = \"x\" }\n", "labels: "},
		"gossip port":      {withDataDir + "gossip = \"127.0.0.1:http\"\n", "want a port number"},
		"squash":           {withDataDir + "[nfs]\nserver = \"ganesha\"\nsquash = \"root\"\n", `nfs: squash "root"`},
		"grace":            {withDataDir + "[nfs]\nserver = \"ganesha\"\ngrace = \"1s\"\n", "nfs: grace 1s"},
		"root":             {withDataDir + "[nfs]\nserver = \"kernel\"\nroot = \"srv\"\n", `nfs: root "srv"`},
		"exports file":     {withDataDir + "[nfs]\nserver = \"kernel\"\nexports_file = \"/etc/exports\"\n", "nfs: exports file"},
		"NFS by a name":    {named + "[nfs]\nserver = \"kernel\"\n", "nfs.addresses: is missing"},
		"SMB by a name":    {named + "[smb]\n", "smb.addresses: is missing"},
		"iSCSI by a name":  {named + "[iscsi]\nserver = \"lio\"\n", "iscsi: listen: has no address"},
		"socket of tgt":    {"data_dir = \"/" + strings.Repeat("d", 90) + "\"\n[iscsi]\nserver = \"tgt\"\n", "more than 90 bytes"},
		"prefix of a pool": {withDataDir + "[[pool]]\nname = \"p\"\ndriver = \"zfs\"\n[pool.zfs]\ndataset = \"tank\"\nprefix = \"a/b\"\n", `pool "p": prefix`},
	} {
		if _, err := ParseConfig([]byte(tt.config)); !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v; want %q", name, err, tt.want)
		}
	}
}

// TestURLsMatchCertificate checks that clients are given a reachable host that the certificate
// covers.
func TestURLsMatchCertificate(t *testing.T) {
	bound := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 9), Port: 7452}
	for name, tt := range map[string]struct{ config, http, nbd string }{
		"names":         {"listen = \"a:1\"\nhttp = \"b:0\"\n[nbd]\nlisten = \"c:9\"\n", "b", "c"},
		"all addresses": {"listen = \"a:1\"\nhttp = \"0.0.0.0:0\"\n[nbd]\nlisten = \":9\"\n", "a", "a"},
		"advertise":     {"advertise = \"d\"\nhttp = \"b:0\"\n[nbd]\nlisten = \"c:9\"\n", "d", "d"},
	} {
		config, err := ParseConfig([]byte(withDataDir + tt.config))
		if err != nil {
			t.Fatal(err)
		}
		if url, nbd := config.httpURL(bound), config.advertisedAddress(config.NBD.Listen); url != "https://"+tt.http+":7452" || nbd != tt.nbd+":9" {
			t.Errorf("%s: clients are sent to %s and %s", name, url, nbd)
		}
		if hosts := config.Hosts(); !slices.Contains(hosts, tt.http) || !slices.Contains(hosts, tt.nbd) {
			t.Errorf("%s: the certificate is for %q", name, hosts)
		}
	}
}

type fakeAnnouncer struct{ atomic.Bool }

func (a *fakeAnnouncer) Announced() bool { return a.Load() }

func TestRequestIsRetriedAfterPoolsArePublished(t *testing.T) {
	for name, tt := range map[string]struct {
		before, want   error
		announce, took time.Duration
	}{
		"new protocol":    {cairn.ErrNotSupported, nil, time.Second, time.Second},
		"new pool":        {cairn.ErrCapacity, nil, time.Second, time.Second},
		"another error":   {cairn.ErrUnknownOutcome, cairn.ErrUnknownOutcome, time.Second, 0},
		"no announcement": {cairn.ErrNotSupported, cairn.ErrNotSupported, time.Hour, announceTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			member, start := new(fakeAnnouncer), time.Now()
			defer time.AfterFunc(tt.announce-time.Millisecond, func() { member.Store(true) }).Stop()
			info := &grpc.UnaryServerInfo{FullMethod: "/cairn.v1.ShareService/CreateShare"}
			_, err := retryAfterPoolsPublished(member)(t.Context(), nil, info, func(context.Context, any) (any, error) {
				if member.Announced() {
					return nil, nil
				}
				return nil, errs.ToStatus(tt.before)
			})
			if !errors.Is(errs.FromStatus(err), tt.want) || time.Since(start) != tt.took {
				t.Errorf("%s: %v after %v; want %v after %v", name, err, time.Since(start), tt.want, tt.took)
			}
		})
	}
}

func TestStartingServerDoesNotRepeatAnOldHealthyVerdict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := new(fakeAnnouncer)
		time.AfterFunc(time.Second, func() { member.Store(true) })
		info := &grpc.UnaryServerInfo{FullMethod: pb.ClusterService_GetHealth_FullMethodName}
		response, err := retryAfterPoolsPublished(member)(t.Context(), nil, info, func(context.Context, any) (any, error) {
			if member.Announced() {
				return &pb.GetHealthResponse{Health: "unavailable"}, nil
			}
			return &pb.GetHealthResponse{Health: "healthy"}, nil
		})
		if verdict, _ := response.(*pb.GetHealthResponse); verdict.GetHealth() != "unavailable" {
			t.Errorf("got %v, %v", response, err)
		}
	})
}

// TestOnlyJournalLogsGetPriorityPrefix checks that log lines have a priority prefix if and only if
// they go to the journal.
func TestOnlyJournalLogsGetPriorityPrefix(t *testing.T) {
	for name, tt := range map[string]struct {
		format     string
		redirected bool
		want       string
	}{
		"text":       {"text", false, "<7>t<6>t<4>t<3>t"},
		"json":       {"json", false, "<7>{<6>{<4>{<3>{"},
		"redirected": {"text", true, "tttt"},
	} {
		out, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer out.Close()
		var stat syscall.Stat_t
		if err := syscall.Stat(out.Name(), &stat); err != nil {
			t.Fatal(err)
		}
		if tt.redirected {
			stat.Ino++
		}
		env := map[string]string{"JOURNAL_STREAM": fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)}
		supervisor := SupervisorFromEnv(func(name string) string { return env[name] })
		logger := supervisor.newLogger(LogConfig{Level: "debug", Format: tt.format}, out, new(slog.LevelVar)).With("node", "n1").WithGroup("g")
		for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError} {
			logger.Log(t.Context(), level, "two\nlines")
		}
		text, err := os.ReadFile(out.Name())
		if got := strings.Join(regexp.MustCompile(`(?m)^(<\d>)?.`).FindAllString(string(text), -1), ""); err != nil || got != tt.want {
			t.Errorf("%s: lines start with %q, want %q (%v)", name, got, tt.want, err)
		}
	}
}
