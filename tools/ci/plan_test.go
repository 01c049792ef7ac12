package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A clone is a real repository whose commits have the test's time.
type clone struct {
	t *testing.T
	repository
}

func newClone(t *testing.T) clone {
	c := clone{t, repository(t.TempDir())}
	c.git("init", "--template=")
	c.write(passedFile, "")
	c.commit()
	return c
}

func (c clone) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c clone) git(args ...string) string {
	c.t.Helper()
	command := exec.Command("git", append([]string{"-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "maintenance.auto=false"}, args...)...)
	now := time.Now().Format(time.RFC3339)
	command.Dir = string(c.repository)
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "GIT_CONFIG_NOSYSTEM=1", "GIT_AUTHOR_DATE=" + now, "GIT_COMMITTER_DATE=" + now}
	out, err := command.CombinedOutput()
	if err != nil {
		c.t.Fatalf("git %v: %v: %s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func (c clone) write(file, text string) {
	file = filepath.Join(string(c.repository), file)
	c.must(os.MkdirAll(filepath.Dir(file), 0o700))
	c.must(os.WriteFile(file, []byte(text), 0o600))
}

func (c clone) read(file string) string {
	data, err := os.ReadFile(filepath.Join(string(c.repository), file))
	c.must(err)
	return string(data)
}

// commit changes the files, commits the work tree, and returns the hash.
func (c clone) commit(files ...string) string {
	for _, file := range files {
		c.write(file, time.Now().String())
	}
	c.git("add", ".")
	c.git("commit", "--allow-empty", "-m", "change")
	return c.git("rev-parse", "--short=12", "HEAD")
}

// newUnit returns a unit that owns the file of its name, and also depends on the file "import".
func newUnit(name string) check {
	return check{
		name: name, args: []string{name},
		isOwn:   func(file string) bool { return file == name },
		isInput: func(file string) bool { return file == name || file == "import" },
	}
}

func TestStateOfUnit(t *testing.T) {
	for name, test := range map[string]struct {
		change           func(*clone)
		age              string
		isDue, isChanged bool
	}{
		"another file":             {func(c *clone) { c.commit("other") }, "2 commits, 3 days", false, false},
		"an import":                {func(c *clone) { c.commit("import") }, "2 commits, 3 days", true, false},
		"an untracked import":      {func(c *clone) { c.write("import", "") }, "1 commits, 3 days", true, false},
		"a renamed file":           {func(c *clone) { c.git("mv", "unit", "other") }, "1 commits, 3 days", true, true},
		"a long submission":        {func(c *clone) { c.commit("unit"); time.Sleep(2 * day); c.commit() }, "3 commits, 5 days", true, true},
		"no pass, an old change":   {func(c *clone) { c.write(passedFile, ""); c.commit() }, "never", true, false},
		"no pass, a recent change": {func(c *clone) { c.write(passedFile, ""); c.commit("unit"); c.commit() }, "never", true, true},
		"a rewritten history":      {func(c *clone) { c.git("reset", "HEAD~2"); c.commit() }, "unknown commit", true, true},
		"a shallow clone": {func(c *clone) {
			c.git("clone", "--depth=1", "--no-local", ".", "shallow")
			c.repository += "/shallow"
		}, "unknown commit", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newClone(t)
				c.must(c.savePass("unit", c.commit("unit")))
				c.commit()
				time.Sleep(3 * day)
				test.change(&c)
				plan, err := c.plan([]check{newUnit("unit")})
				c.must(err)
				if got := plan[0]; got.age != test.age || got.isDue != test.isDue || got.isChanged != test.isChanged {
					t.Errorf("got %+v, want %+v", got, test)
				}
			})
		})
	}
}

func TestRecentChangeComesFirst(t *testing.T) {
	c, units := newClone(t), []check{newUnit("old"), newUnit("recent")}
	units[0].isFrequent = true
	for _, file := range []string{"old", "recent", "a", "b", "c"} {
		c.commit(file)
	}
	plan, err := c.plan(units)
	c.must(err)
	if plan[0].name != "recent" || !plan[1].isChanged {
		t.Errorf("got %+v, want two changed units, the recent one first", plan)
	}
}

func TestOrderRotatesWithCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, units := newClone(t), []check{newUnit("changed")}
		for i := range 3 {
			frequent := newUnit(fmt.Sprint("frequent/", i))
			frequent.isFrequent = true
			units = append(units, newUnit(fmt.Sprint("deep/", i)), frequent)
		}
		wasFirst := map[string]bool{}
		for commits := 0; len(wasFirst) < 6; commits++ {
			if commits == 50 {
				t.Fatalf("only %v came first among their kind", wasFirst)
			}
			c.commit("changed")
			plan, err := c.plan(units)
			c.must(err)
			initials := ""
			for _, unit := range plan {
				initials += unit.name[:1]
			}
			if want := "cffdfdd"; initials != want {
				t.Fatalf("the units' initials are %s, want %s", initials, want)
			}
			wasFirst[plan[1].name], wasFirst[plan[3].name] = true, true
		}
	})
}
