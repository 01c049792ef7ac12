// Package browser tests the web console end to end, with real servers and a headless Chromium.
package browser

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/cairn-storage/cairn/chaos/local"
)

var screenshots = flag.String("screenshots", "", "`DIR` for screenshots of the pages")

// stepTimeout limits one browser action. It is generous to allow for busy machines.
const stepTimeout = 2 * time.Minute

// binary is the path of the cairn executable. TestMain sets it, and startCluster builds the
// executable.
var binary string

func TestMain(m *testing.M) {
	flag.Parse()
	dir, err := os.MkdirTemp("", "cairn-browser-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	binary = filepath.Join(dir, "cairn")
	code := m.Run()
	os.RemoveAll(dir)
	os.Exit(code)
}

// findChromium returns the path of Chromium, and skips the test if it is not installed.
func findChromium(t *testing.T) string {
	t.Helper()
	if testing.Short() {
		t.Skip("starts servers and a browser: run without -short")
	}
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	t.Skip("needs Chromium: apt-get install chromium")
	return ""
}

// startCluster builds cairn and starts a cluster of three servers, with more sections in their
// configuration.
func startCluster(t *testing.T, sections ...string) *local.Cluster {
	t.Helper()
	build := exec.Command("go", "build", "-C", "../..", "-o", binary, "./cmd/cairn")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build of cairn: %v: %s", err, out)
	}
	cluster, err := local.New(local.Config{Executable: binary, Dir: t.TempDir(), PoolSize: "10GiB"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cluster.Close(); err != nil {
			t.Error(err)
		}
	})
	for range 3 {
		server, err := cluster.Prepare()
		if err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(server.File)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(server.File, append(text, strings.Join(sections, "")...), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := cluster.Start(t.Context(), 3); err != nil {
		t.Fatal(err)
	}
	return cluster
}

// page is a browser window. Unexpected errors in its JavaScript console fail the test.
type page struct {
	t   *testing.T
	ctx context.Context

	mu     sync.Mutex
	errors []string
	// expected lists substrings of console errors that are currently tolerated. Chromium always
	// logs failed connections and rejected requests, even if the page handles them.
	expected []string
}

func openBrowser(t *testing.T, executable string) *page {
	t.Helper()
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(executable), chromedp.NoSandbox, chromedp.WindowSize(1360, 900), chromedp.IgnoreCertErrors)
	allocated, release := chromedp.NewExecAllocator(t.Context(), options...)
	ctx, end := chromedp.NewContext(allocated)
	t.Cleanup(func() { end(); release() })
	p := &page{t: t, ctx: ctx}
	if err := chromedp.Listen(ctx, p.recordConsoleError); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, text := range p.errors {
			t.Error("the browser's console:", text)
		}
	})
	return p
}

func (p *page) recordConsoleError(event any) {
	text := ""
	switch event := event.(type) {
	case *runtime.EventExceptionThrown:
		text = event.ExceptionDetails.Text
		if event.ExceptionDetails.Exception != nil {
			text += " " + event.ExceptionDetails.Exception.Description
		}
	case *runtime.EventConsoleAPICalled:
		if event.Type == "error" || event.Type == "warning" {
			text = fmt.Sprint(event.Type)
			for _, arg := range event.Args {
				text += " " + string(arg.Value)
			}
		}
	case *log.EventEntryAdded:
		if event.Entry.Level == "error" || event.Entry.Level == "warning" {
			text = event.Entry.Text + " " + event.Entry.URL
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if text != "" && !slices.ContainsFunc(p.expected, func(part string) bool { return strings.Contains(text, part) }) {
		p.errors = append(p.errors, text)
	}
}

// allowConsoleErrors replaces the list of tolerated console errors.
func (p *page) allowConsoleErrors(parts ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expected = parts
}

func (p *page) runActions(steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, stepTimeout)
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		p.t.Fatal(err)
	}
}

// runActionForResult runs a browser action and returns its result.
func runActionForResult[T any](p *page, step chromedp.Action[T]) T {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, stepTimeout)
	defer cancel()
	value, err := chromedp.Run(ctx, step)
	if err != nil {
		p.t.Fatal(err)
	}
	return value
}

// innerText returns the text of the element that matches the selector.
func (p *page) innerText(selector string) string {
	p.t.Helper()
	quoted, err := json.Marshal(selector)
	if err != nil {
		p.t.Fatal(err)
	}
	return runActionForResult(p, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%s)?.innerText ?? ''", quoted)))
}

// awaitText waits until the element that matches the selector contains all the words.
func (p *page) awaitText(selector string, words ...string) {
	p.t.Helper()
	last := ""
	ctx, cancel := context.WithTimeout(p.t.Context(), 45*time.Second)
	defer cancel()
	err := local.Await(ctx, "the page", func(context.Context) (bool, error) {
		last = p.innerText(selector)
		for _, word := range words {
			if !strings.Contains(last, word) {
				return false, fmt.Errorf("no %q", word)
			}
		}
		return true, nil
	})
	if err != nil {
		p.saveScreenshot("failure")
		p.t.Fatalf("%s: %v; its text is:\n%s", selector, errors.Unwrap(err), last)
	}
}

// awaitScript evaluates a JavaScript expression repeatedly until it is true.
func (p *page) awaitScript(expression string) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 45*time.Second)
	defer cancel()
	err := local.Await(ctx, "the page", func(context.Context) (bool, error) {
		return runActionForResult(p, chromedp.Evaluate[bool](expression)), nil
	})
	if err != nil {
		p.t.Fatalf("%s: stays false; the page's text is:\n%s", expression, p.innerText("body"))
	}
}

// saveScreenshot saves a screenshot if the -screenshots flag is set.
func (p *page) saveScreenshot(name string) {
	p.t.Helper()
	if *screenshots == "" {
		return
	}
	if err := os.WriteFile(filepath.Join(*screenshots, name+".png"), runActionForResult(p, chromedp.CaptureScreenshot()), 0o644); err != nil {
		p.t.Fatal(err)
	}
}

// setColorScheme emulates the system's "light" or "dark" color scheme preference.
func (p *page) setColorScheme(name string) {
	p.t.Helper()
	wanted := emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: name}}}
	if _, err := chromedp.Call(p.ctx, emulation.SetEmulatedMedia, wanted); err != nil {
		p.t.Fatal(err)
	}
}
