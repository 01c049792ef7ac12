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

// A job is a CI check that the changed files make worth running.
type job struct {
	check
	isChanged bool // the check's own files have changed, not only its imports
	reason    string
	rank      string // sort key that orders jobs of equal priority
	depth     depth
}

// A plan lists the checks to run. It depends only on the tree and the change.
type plan struct {
	jobs []*job
	cost int
}

// newPlan selects CI checks within the time budget, in three rounds. First, each CI step spends its
// own budget on short runs, testing changed packages before their importers. Second, the overall
// budget pays for the remaining short runs of changed packages. Third, any time left upgrades
// changed packages to full runs.
func newPlan(t *tree, c change) *plan {
	p := &plan{jobs: affectedJobs(t, c)}
	budgets := timeBudgetsByStep()
	for _, j := range p.jobs {
		if j.sampleCost <= budgets[j.step] && p.reserveTimeIfInBudget(j.sampleCost) {
			budgets[j.step] -= j.sampleCost
			j.depth = sample
		}
	}
	for _, j := range p.jobs {
		if j.isChanged && j.depth == omitted && p.reserveTimeIfInBudget(j.sampleCost) {
			j.depth = sample
		}
	}
	for _, j := range p.jobs {
		if j.depth == sample && (j.fullCost == 0 || j.isChanged && p.reserveTimeIfInBudget(j.fullCost-j.sampleCost)) {
			j.depth = full
		}
	}
	slices.SortFunc(p.jobs, func(a, b *job) int { return cmp.Or(cmp.Compare(a.step, b.step), cmp.Compare(a.dir, b.dir)) })
	return p
}

func (p *plan) reserveTimeIfInBudget(cost int) bool {
	if p.cost+cost > budget {
		return false
	}
	p.cost += cost
	return true
}

// affectedJobs returns the affected checks in order of priority. Packages with more changed files
// come first. A digest of the package's content breaks ties, so that no package is always last.
func affectedJobs(t *tree, c change) []*job {
	content := map[string]string{}
	for _, file := range slices.Sorted(maps.Keys(t.files)) {
		if dir := t.owningPackage(file); dir != "" {
			content[dir] += t.files[file]
		}
	}
	var changed, importers []*job
	for _, check := range allChecks(t) {
		j := &job{check: check, rank: fmt.Sprintf("%x", sha256.Sum256([]byte(check.step+check.dir+content[check.dir])))}
		j.isChanged = c.packages[j.dir] > 0 ||
			slices.ContainsFunc(c.files, func(file string) bool { return !isDocument(file) && isAtOrUnder(file, j.paths...) })
		switch imported := t.findChangedImport(c, j.roots); {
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

// makefileArgument returns the Makefile argument that selects the job's package and tests, for a
// short or a full run.
func (j *job) makefileArgument(d depth) string {
	switch {
	case j.dir == "":
		return "all"
	case d == sample && j.sampleTests != nil:
		return "./" + j.dir + ":" + strings.Join(j.sampleTests, ",")
	}
	return "./" + j.dir
}

// String formats the plan for .ci/run.
func (p *plan) String() string {
	var text string
	for _, step := range mandatorySteps() {
		text += step + " full all\n"
	}
	for _, j := range p.jobs {
		if j.depth != omitted {
			text += fmt.Sprintln(j.step, j.depth, j.makefileArgument(j.depth))
		}
	}
	return text
}

// explain formats the plan and its reasons for the CI log.
func (p *plan) explain() string {
	var selected, left string
	for _, j := range p.jobs {
		line := func(d depth) string {
			return fmt.Sprintf("  %-16s %-6s %-40s %s\n", j.step, d, j.makefileArgument(d), j.reason)
		}
		if j.depth != omitted {
			selected += line(j.depth)
		}
		if j.depth == omitted || j.depth == sample && j.isChanged {
			left += line(full)
		}
	}
	return fmt.Sprintf("always: %s\nselected:\n%sover the budget, left to `make test-all`:\n%sestimate: at most %d minutes\n",
		strings.Join(mandatorySteps(), " "), cmp.Or(selected, "  nothing\n"), cmp.Or(left, "  nothing\n"), (mandatoryCost+p.cost+59)/60)
}
