// Package csitest runs the plugins of the CSI driver as processes, and calls them as Kubernetes
// does. It is for the system tests and the lab.
package csitest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Timeout bounds each wait. The tests assert no timings.
const Timeout = 5 * time.Minute

// Plugin is the process of a controller or node plugin.
type Plugin struct {
	T       *testing.T
	Socket  string
	Conn    *grpc.ClientConn
	args    []string
	log     *os.File
	process *tool.Process
}

// startPlugin runs "cairn csi" until the test ends.
func startPlugin(t *testing.T, args ...string) *Plugin {
	t.Helper()
	dir, err := os.MkdirTemp("", "csi") // The path of a socket must be short.
	Must(t, err)
	p := &Plugin{T: t, Socket: filepath.Join(dir, "csi.sock")}
	p.args = append([]string{"csi"}, append(args, "--endpoint", p.Socket)...)
	p.log, err = os.Create(filepath.Join(dir, "log"))
	Must(t, err)
	p.Conn, err = grpc.NewClient("unix://"+p.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUnaryInterceptor(repeatWhileSlow),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}, MinConnectTimeout: Timeout}))
	Must(t, err)
	t.Cleanup(func() {
		p.Conn.Close()
		p.Kill()
		if t.Failed() {
			lines := strings.Split(p.Log(), "\n")
			t.Logf("the end of the log of the %s plugin:\n%s", args[0], strings.Join(lines[max(0, len(lines)-25):], "\n"))
		}
		p.log.Close()
		Must(t, os.RemoveAll(dir))
	})
	p.Start()
	return p
}

// repeatWhileSlow repeats a call that has failed only because the machine is slow.
func repeatWhileSlow(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	for deadline := time.Now().Add(Timeout); ; {
		err := invoke(ctx, method, request, reply, conn, options...)
		if text := status.Convert(err).Message(); !strings.Contains(text, "has been running for") && !strings.Contains(text, "no server answers") || time.Now().After(deadline) {
			return err
		}
	}
}

// Start starts the plugin, and waits until it responds.
func (p *Plugin) Start() {
	p.T.Helper()
	var err error
	p.process, err = tool.Start(tool.Spec{Name: "cairn", Args: p.args, Stderr: p.log, OwnGroup: true})
	Must(p.T, err)
	Eventually(p.T, func() error {
		_, err := csi.NewIdentityClient(p.Conn).Probe(p.T.Context(), &csi.ProbeRequest{})
		return err
	})
}

// Kill ends the plugin with SIGKILL.
func (p *Plugin) Kill() {
	p.T.Helper()
	Must(p.T, p.process.Kill())
	<-p.process.Done()
}

// Log returns what the plugin has logged.
func (p *Plugin) Log() string {
	text, err := os.ReadFile(p.log.Name())
	Must(p.T, err)
	return string(text)
}

// Must ends the test if err is not nil.
func Must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Eventually repeats a call until it succeeds, as the sidecars and the kubelet do.
func Eventually(t *testing.T, call func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), Timeout/3)
	defer cancel()
	for err := call(); err != nil; err = call() {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			t.Fatal(err)
		}
	}
}

// ExpectError fails the test unless err has that code and is one line with that text.
func ExpectError(t *testing.T, err error, code codes.Code, text string) {
	t.Helper()
	if s := status.Convert(err); s.Code() != code || !strings.Contains(s.Message(), text) || strings.Contains(s.Message(), "\n") {
		t.Errorf("got %v, want %s with %q on one line", err, code, text)
	}
}
