package fence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// fakeNetfilter is a tool.Runner that simulates the nft and ip commands that this package uses, on
// the test's clock. TestFakeNetfilterMatchesTranscript compares it with the real nft.
type fakeNetfilter struct {
	mu     sync.Mutex
	tables map[string]map[string]map[string]time.Time // expiry by table, set and element; zero means never
	// before is called before each command, without the lock. Tests use it to simulate a paused
	// process.
	before func(script string)
	addrs  map[string]time.Time // expiry of each address that ip has added
}

func newFakeNetfilter() *fakeNetfilter {
	return &fakeNetfilter{tables: map[string]map[string]map[string]time.Time{}, before: func(string) {}, addrs: map[string]time.Time{}}
}

func (f *fakeNetfilter) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if err := ctx.Err(); err != nil {
		return tool.Result{}, err
	}
	f.mu.Lock()
	pause := f.before
	f.mu.Unlock()
	pause(string(c.Stdin) + strings.Join(c.Args, " "))
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case c.Name == "ip":
		return f.runIPCommand(c)
	case len(c.Stdin) == 0:
		return f.listTable(c)
	case slices.Contains(c.Args, "-c"):
		return tool.Result{}, nil
	}
	before := cloneTables(f.tables)
	if err := f.applyNftScript(c); err != nil {
		f.tables = before
		return tool.Result{}, err
	}
	return tool.Result{}, nil
}

func (f *fakeNetfilter) setBefore(before func(script string)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.before = before
}

func cloneTables(tables map[string]map[string]map[string]time.Time) map[string]map[string]map[string]time.Time {
	copied := map[string]map[string]map[string]time.Time{}
	for table, sets := range tables {
		copied[table] = map[string]map[string]time.Time{}
		for set, elements := range sets {
			copied[table][set] = map[string]time.Time{}
			for element, until := range elements {
				copied[table][set][element] = until
			}
		}
	}
	return copied
}

func (f *fakeNetfilter) applyNftScript(c tool.Cmd) error {
	for number, line := range strings.Split(string(c.Stdin), "\n") {
		words := strings.Fields(strings.NewReplacer("{", " ", "}", " ").Replace(line))
		if len(words) < 2 {
			continue
		}
		missing := func(column int, what string) error {
			return tool.NewExitError(c, 1, nil, fmt.Appendf(nil, "/dev/stdin:%d:%d: Error: No such file or directory\n%s\n%s", number+1, column, line, what))
		}
		switch words[0] + " " + words[1] {
		case "add table":
			if f.tables[words[3]] == nil {
				f.tables[words[3]] = map[string]map[string]time.Time{}
			}
		case "delete table":
			delete(f.tables, words[3])
		case "table inet":
			f.tables[words[2]] = map[string]map[string]time.Time{"open": {}, "ticket": {}}
			if _, element, open := strings.Cut(string(c.Stdin), "elements = { "); open {
				port, _, _ := strings.Cut(element, " ")
				f.tables[words[2]]["open"][port] = time.Time{}
			}
		case "flush set":
			if f.tables[words[3]] == nil {
				return missing(1, "")
			}
			clear(f.tables[words[3]][words[4]])
		case "delete element":
			set := f.tables[words[3]][words[4]]
			if until, ok := set[words[5]]; !ok || !until.IsZero() && !time.Now().Before(until) {
				return missing(1, "")
			}
			delete(set, words[5])
		case "add element":
			set := f.tables[words[3]][words[4]]
			if set == nil {
				return missing(1, "")
			}
			timeout, err := time.ParseDuration(words[7])
			if err != nil {
				return err
			}
			if until, ok := set[words[5]]; !ok || !until.IsZero() && !time.Now().Before(until) {
				set[words[5]] = time.Now().Add(timeout)
			}
		}
	}
	return nil
}

func (f *fakeNetfilter) listTable(c tool.Cmd) (tool.Result, error) {
	name := c.Args[len(c.Args)-1]
	sets, ok := f.tables[name]
	if !ok {
		return tool.Result{}, tool.NewExitError(c, 1, nil, []byte("Error: No such file or directory\n"))
	}
	elements := ""
	if f.hasLiveElement(sets["open"], "2049") {
		elements = `, "elem": [2049]`
	}
	return tool.Result{Stdout: fmt.Appendf(nil, `{"nftables": [{"metainfo": {"version": "1"}}, {"table": {"name": %q, "handle": 7}}, {"set": {"name": "open"%s}}]}`, name, elements)}, nil
}

func (f *fakeNetfilter) hasLiveElement(set map[string]time.Time, element string) bool {
	until, ok := set[element]
	return ok && (until.IsZero() || time.Now().Before(until))
}

// passesTraffic reports whether clients can currently reach the server.
func (f *fakeNetfilter) passesTraffic() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	sets, ok := f.tables["cairn_nfs"]
	return !ok || f.hasLiveElement(sets["open"], "2049")
}

func (f *fakeNetfilter) runIPCommand(c tool.Cmd) (tool.Result, error) {
	switch c.Args[1] {
	case "replace":
		life, err := time.ParseDuration(c.Args[6] + "s")
		f.addrs[c.Args[2]] = time.Now().Add(life)
		return tool.Result{}, err
	case "delete":
		delete(f.addrs, c.Args[2])
		return tool.Result{}, nil
	}
	text := `[{"ifname": "eth0", "addr_info": [{"local": "10.0.0.1", "prefixlen": 24, "valid_life_time": 4294967295}`
	for address, until := range f.addrs {
		if left := time.Until(until); left > 0 {
			host, length, _ := strings.Cut(address, "/")
			text += fmt.Sprintf(`, {"local": %q, "prefixlen": %s, "valid_life_time": %d}`, host, length, int(left.Seconds()))
		}
	}
	return tool.Result{Stdout: []byte(text + "]}]")}, nil
}

func (f *fakeNetfilter) hasAddress(address string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Now().Before(f.addrs[address])
}

// missingToolsRunner simulates a machine on which no tool is installed.
type missingToolsRunner struct{}

func (missingToolsRunner) Run(_ context.Context, c tool.Cmd) (tool.Result, error) {
	return tool.Result{}, fmt.Errorf("%s: not started: is not installed: %w", c, cairn.ErrNotSupported)
}

// failingRunner wraps a fakeNetfilter and fails all commands until stopFailing is called.
type failingRunner struct {
	*fakeNetfilter
	mu  sync.Mutex
	err error
}

func (b *failingRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	b.mu.Lock()
	err := b.err
	b.mu.Unlock()
	if err != nil {
		return tool.Result{}, err
	}
	return b.fakeNetfilter.Run(ctx, c)
}

func (b *failingRunner) stopFailing() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.err = nil
}
