package suite

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// rowsVariable names the file in which a child process returns its rows.
const rowsVariable = "CAIRN_BENCH_CHILD_ROWS"

// encodedRow is a row in that file.
type encodedRow struct {
	Title, Unit, Relation, Detail, MissAnchor string
	Figures                                   []float64
	Bound                                     float64
}

// runInNamespaces runs a benchmark in a child process with private mounts, networks and processes.
// The benchmark gets the path of the cairn binary.
func (r *report) runInNamespaces(b *testing.B, name string, benchmark func(r *report, b *testing.B, executable string)) {
	b.Run(name, func(b *testing.B) {
		executable := cairnBinary(b)
		if file := os.Getenv(rowsVariable); file != "" && os.Getpid() == 1 {
			benchmark(r, b, executable)
			var rows []encodedRow
			for _, one := range r.rows {
				rows = append(rows, encodedRow{one.title, one.unit, one.goal.relation, one.detail, one.missAnchor, one.figures, one.goal.bound})
			}
			data, err := json.Marshal(rows)
			mustSucceed(b, err)
			mustSucceed(b, os.WriteFile(file, data, 0o600))
			return
		}
		file := filepath.Join(b.TempDir(), "rows")
		child := exec.CommandContext(b.Context(), "unshare", "--mount", "--propagation", "private", "--net", "--pid", "--mount-proc", "--kill-child", "--",
			testBinary(b), "-test.run=^$", "-test.benchtime=1x", "-test.bench=^"+strings.ReplaceAll(b.Name(), "/", "$/^")+"$")
		child.Env, child.SysProcAttr = append(os.Environ(), rowsVariable+"="+file, "CAIRN_BENCH_PAGE="), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if out, err := child.CombinedOutput(); err != nil {
			b.Fatalf("%v\n%s", err, out)
		}
		data, err := os.ReadFile(file)
		mustSucceed(b, err)
		var rows []encodedRow
		mustSucceed(b, json.Unmarshal(data, &rows))
		for _, one := range rows {
			r.addRow(row{title: one.Title, figures: one.Figures, unit: one.Unit, goal: goal{one.Relation, one.Bound}, detail: one.Detail, missAnchor: one.MissAnchor})
		}
	})
}
