package main

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
)

type depth string

const (
	omitted depth = ""
	sample  depth = "sample"
	full    depth = "full"
)

// A job is a check that the change calls for.
type job struct {
	check
	isChanged bool // the check's own files have changed, and not only its imports
	reason    string
	rank      string // orders jobs of equal priority
	depth     depth
}

// A plan is a function of the tree and the change, and of nothing else.
type plan struct {
	jobs []*job
	cost int
}

// newPlan spends the budget in three rounds. First each step runs samples within its share, changed
// packages before importers. What remains goes to changed packages only: to the samples that did
// not fit, and then to full depth.
func newPlan(t *tree, c change) *plan {
	p := &plan{jobs: jobsFor(t, c)}
	shares := shares()
	for _, j := range p.jobs {
		if j.sampleCost <= shares[j.step] && p.spend(j.sampleCost) {
			shares[j.step] -= j.sampleCost
			j.depth = sample
		}
	}
	for _, j := range p.jobs {
		if j.isChanged && j.depth == omitted && p.spend(j.sampleCost) {
			j.depth = sample
		}
	}
	for _, j := range p.jobs {
		if j.depth == sample && (j.fullCost == 0 || j.isChanged && p.spend(j.fullCost-j.sampleCost)) {
			j.depth = full
		}
	}
	slices.SortFunc(p.jobs, func(a, b *job) int { return cmp.Or(cmp.Compare(a.step, b.step), cmp.Compare(a.dir, b.dir)) })
	return p
}

func (p *plan) spend(cost int) bool {
	if p.cost+cost > budget {
		return false
	}
	p.cost += cost
	return true
}

// jobsFor returns the affected checks in order of priority: packages with more changed files come
// first. Among equals a digest of the package's content decides, so that no name is always last.
func jobsFor(t *tree, c change) []*job {
	content := map[string]string{}
	for _, file := range slices.Sorted(maps.Keys(t.files)) {
		if dir := t.owner(file); dir != "" {
			content[dir] += t.files[file]
		}
	}
	var changed, importers []*job
	for _, check := range checksOf(t) {
		j := &job{check: check, rank: fmt.Sprintf("%x", sha256.Sum256([]byte(check.step+check.dir+content[check.dir])))}
		j.isChanged = c.packages[j.dir] > 0 ||
			slices.ContainsFunc(c.files, func(file string) bool { return !isDocument(file) && isBelow(file, j.paths...) })
		switch imported := t.changedImport(c, j.roots); {
		case j.isChanged:
			j.reason, changed = "changed", append(changed, j)
		case imported != "":
			j.reason, importers = "depends on "+imported, append(importers, j)
		case c.isGlobal && len(j.roots) > 0:
			j.reason, importers = "the toolchain, a dependency or CI changed", append(importers, j)
		}
	}
	for _, jobs := range [][]*job{changed, importers} {
		slices.SortFunc(jobs, func(a, b *job) int {
			return cmp.Or(cmp.Compare(c.packages[b.dir], c.packages[a.dir]), cmp.Compare(a.rank, b.rank))
		})
	}
	return append(changed, importers...)
}

// target is the argument for the Makefile at a depth.
func (j *job) target(d depth) string {
	switch {
	case j.dir == "":
		return "all"
	case d == sample && j.sampleTests != nil:
		return "./" + j.dir + ":" + strings.Join(j.sampleTests, ",")
	}
	return "./" + j.dir
}

// String returns the plan for .ci/run.
func (p *plan) String() string {
	var text string
	for _, step := range always() {
		text += step + " full all\n"
	}
	for _, j := range p.jobs {
		if j.depth != omitted {
			text += fmt.Sprintln(j.step, j.depth, j.target(j.depth))
		}
	}
	return text
}

// explain returns the plan for the log.
func (p *plan) explain() string {
	var selected, left string
	for _, j := range p.jobs {
		line := func(d depth) string { return fmt.Sprintf("  %-16s %-6s %-40s %s\n", j.step, d, j.target(d), j.reason) }
		if j.depth != omitted {
			selected += line(j.depth)
		}
		if j.depth == omitted || j.depth == sample && j.isChanged {
			left += line(full)
		}
	}
	return fmt.Sprintf("always: %s\nselected:\n%sover the budget, left to `make test-all`:\n%sestimate: at most %d minutes\n",
		strings.Join(always(), " "), cmp.Or(selected, "  nothing\n"), cmp.Or(left, "  nothing\n"), (alwaysCost+p.cost+59)/60)
}
