package reach

import (
	"strings"
	"testing"
	"time"
)

func TestPathsAreChosen(t *testing.T) {
	// Each character is a second in which probes pass: on both paths, only the first, only the second,
	// or none. The result is the choice of a mirror, in upper case if the second path is faulty.
	for name, c := range map[string]struct{ passes, want string }{
		"no fault":                      {"bbb", "sss"},
		"one stall is forgiven":         {"bfbb", "sfss"},
		"a second stall is not":         {"bfbfbbbbbbbbbbb", "sfsFFFFFFFFFFFs"},
		"a broken path is held":         {"bfffffbbbbbbbbbbb", "sffffFFFFFFFFFFFs"},
		"a held path beats a dead one":  {"bfffffbs", "sffffFFS"},
		"a late interface is not held":  {"fffffb", "ffffFs"},
		"a silent peer proves nothing":  {"b---b", "sssss"},
		"a returning peer starts again": {"bfffff-----b", "sffffFFFFFFs"},
	} {
		t.Run(name, func(t *testing.T) {
			var history pathHistory
			var now time.Duration
			got := ""
			for _, passes := range c.passes {
				for range 10 {
					now += 100 * time.Millisecond
					for path, letters := range []string{"bf", "bs"} {
						if strings.ContainsRune(letters, passes) {
							history.recordSuccess(Path(path), now, PathTiming{Broken: 4 * time.Second, Hold: 10 * time.Second})
						}
					}
				}
				choice := []string{"f", "s"}[history.states.Choose(Second)]
				if history.states[Second].IsFaulty {
					choice = strings.ToUpper(choice)
				}
				got += choice
			}
			if got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}
