package systemtest

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/prometheus/procfs"

	"github.com/cairn-storage/cairn/chaos/local"
)

// gauge is a measurement that must level off: late <= early*factor + slack.
type gauge struct {
	name          string
	factor, slack float64
}

// monthGauges returns what each sample has for each server. The descriptors, mounts, loop devices
// and processor time include those of its other processes, such as Samba.
//
// In a complete run, 210 hours separate the two compared parts. The share and the volume each get
// 210 snapshots and about 19 backups in that time, so one leaked object for each exceeds the slack.
func monthGauges() []gauge {
	return []gauge{
		{"goroutines", 1, 8},
		{"fds", 1, 8},
		{"children", 1, 1},
		{"mounts", 1, 3},
		{"loops", 1, 1},
		// A run is too short to reach the limits of events, ended tasks and the Raft log. The slack
		// of memory and of the data directory allows for their growth.
		{"heapMiB", 1.25, 8},
		{"rssMiB", 1.25, 32},
		{"childMiB", 1.25, 32},
		{"dataMiB", 1.25, 16},
		// The share's file system allocates its log of 64 MiB gradually.
		{"poolMiB", 1.5, 64},
		{"poolFiles", 1, 16},
		// Scheduled backups can expire minutes late, and only the daily deletion frees their space.
		{"repoMiB", 1.25, 20},
		// The processor time of one hour. Other work on the machine raises it.
		{"cpuMs", 3, 100},
	}
}

// monthSample describes the end of one hour.
type monthSample struct {
	servers   map[string]map[string]float64 // by server and gauge
	durations map[string]time.Duration      // by operation
}

// listProcesses returns the server, its children, and all other processes of its network namespace.
// Those include orphans.
func (m *month) listProcesses(s *local.Server) map[procfs.Proc]procfs.ProcStat {
	server, err := procfs.NewProc(s.Pid())
	m.mustSucceed(err)
	own, err := server.Namespaces()
	m.mustSucceed(err)
	all, err := procfs.AllProcs()
	m.mustSucceed(err)
	found := map[procfs.Proc]procfs.ProcStat{}
	for _, p := range all {
		stat, err := p.Stat()
		if err != nil {
			continue // The process has exited.
		}
		if namespace, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", p.PID)); stat.PPID == server.PID || namespace == fmt.Sprintf("net:[%d]", own["net"].Inode) {
			found[p] = stat
		}
	}
	return found
}

// sumProcessorTime returns the milliseconds that the processes and their ended children have used.
func sumProcessorTime(processes map[procfs.Proc]procfs.ProcStat) (total float64) {
	const millisecondsPerTick = 10
	for _, stat := range processes {
		total += float64(int(stat.UTime+stat.STime)+stat.CUTime+stat.CSTime) * millisecondsPerTick
	}
	return total
}

func (m *month) readProcessorTimes() map[string]float64 {
	times := map[string]float64{}
	for _, s := range m.Servers() {
		times[s.Name] = sumProcessorTime(m.listProcesses(s))
	}
	return times
}

func (m *month) takeSample(processorTimesBefore map[string]float64, durations map[string]time.Duration) {
	const mib = 1 << 20
	sample := monthSample{map[string]map[string]float64{}, durations}
	repository, _ := m.measureTree(monthRepositoryDir)
	for _, s := range m.Servers() {
		processes := m.listProcesses(s)
		pool, poolFiles := m.measureTree(s.PoolDir())
		data, _ := m.measureTree(s.DataDir())
		_, metrics := m.scrapeMetrics(s, true)
		descriptors, mounts, loops := countKernelObjects(processes)
		var resident, childrenResident int
		for p, stat := range processes {
			if p.PID == s.Pid() {
				resident = stat.ResidentMemory()
			} else {
				childrenResident += stat.ResidentMemory()
			}
		}
		sample.servers[s.Name] = map[string]float64{
			"goroutines": m.findMetric(metrics, "go_goroutines"),
			"fds":        float64(descriptors),
			"children":   float64(len(processes) - 1),
			"mounts":     float64(mounts),
			"loops":      float64(loops),
			"heapMiB":    m.findMetric(metrics, "go_memstats_next_gc_bytes") / 2 / mib,
			"rssMiB":     float64(resident) / mib,
			"childMiB":   float64(childrenResident) / mib,
			"dataMiB":    float64(data) / mib,
			"poolMiB":    float64(pool) / mib,
			"poolFiles":  float64(poolFiles),
			"repoMiB":    float64(repository) / mib,
			"cpuMs":      sumProcessorTime(processes) - processorTimesBefore[s.Name],
		}
	}
	m.samples = append(m.samples, sample)
}

func (m *month) findMetric(metrics, name string) (value float64) {
	_, rest, _ := strings.Cut(metrics, "\n"+name+" ")
	if _, err := fmt.Sscan(rest, &value); err != nil {
		m.t.Fatalf("metric %s: %v", name, err)
	}
	return value
}

// countKernelObjects ignores errors, because a process may exit meanwhile. It finds all loop devices
// of a server, since the kernel removes those that are neither open nor mounted.
func countKernelObjects(processes map[procfs.Proc]procfs.ProcStat) (descriptors, mounts, loops int) {
	mountIDs, devices := map[int]bool{}, map[string]bool{}
	for p := range processes {
		paths, _ := p.FileDescriptorTargets()
		descriptors += len(paths)
		mounted, _ := p.MountInfo()
		for _, mount := range mounted {
			mountIDs[mount.MountID], paths = true, append(paths, mount.Source)
		}
		for _, path := range paths {
			if strings.HasPrefix(path, "/dev/loop") {
				devices[path] = true
			}
		}
	}
	return descriptors, len(mountIDs), len(devices)
}

// baseline returns the lower quartile of a gauge, which ignores the peaks of running backups.
func baseline(samples []monthSample, server, name string) float64 {
	var values []float64
	for _, sample := range samples {
		values = append(values, sample.servers[server][name])
	}
	slices.Sort(values)
	return values[len(values)/4]
}

// expectLevelUse compares the last part of the run with an early one that has the same roles.
func (m *month) expectLevelUse() {
	earlySamples, lateSamples := m.samples[m.hourAt(earlyFrom):m.hourAt(earlyTo)], m.samples[m.hourAt(lateFrom):]
	for _, s := range m.Servers() {
		line := s.Name + ", early and late:"
		for _, g := range monthGauges() {
			early, late := baseline(earlySamples, s.Name, g.name), baseline(lateSamples, s.Name, g.name)
			line += fmt.Sprintf(" %s %.0f/%.0f", g.name, early, late)
			if limit := early*g.factor + g.slack; late > limit {
				m.t.Errorf("%s: %s has grown from %.1f to %.1f, want at most %.1f", s.Name, g.name, early, late, limit)
			}
		}
		m.t.Log(line)
	}
	if loops := baseline(lateSamples, m.successor.Name, "loops"); loops < float64(m.retainedSnapshots) {
		m.t.Errorf("%s has %.0f loop devices, want one for each previous version", m.successor.Name, loops)
	}
}

// logSamples logs the baselines and the median durations for each tenth of the run.
func (m *month) logSamples() {
	var text strings.Builder
	table, step := tabwriter.NewWriter(&text, 0, 0, 1, ' ', tabwriter.AlignRight), (m.hours+9)/10
	parts := slices.Collect(slices.Chunk(m.samples, step))
	fmt.Fprint(table, "\nserver\thour\t")
	for _, g := range monthGauges() {
		fmt.Fprint(table, g.name, "\t")
	}
	for _, s := range m.Servers() {
		for i, part := range parts {
			fmt.Fprintf(table, "\n%s\t%d\t", s.Name, i*step)
			for _, g := range monthGauges() {
				fmt.Fprintf(table, "%.0f\t", baseline(part, s.Name, g.name))
			}
		}
	}
	fmt.Fprint(table, "\n\nmilliseconds from hour\t")
	operations := map[string]bool{}
	for i, part := range parts {
		fmt.Fprint(table, i*step, "\t")
		for _, sample := range part {
			for name := range sample.durations {
				operations[name] = true
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(operations)) {
		fmt.Fprint(table, "\n", name, "\t")
		for _, part := range parts {
			fmt.Fprint(table, formatMedianDuration(part, name), "\t")
		}
	}
	fmt.Fprintln(table)
	m.mustSucceed(table.Flush())
	m.t.Log(text.String())
}

func formatMedianDuration(samples []monthSample, operation string) string {
	var durations []time.Duration
	for _, sample := range samples {
		if d, ok := sample.durations[operation]; ok {
			durations = append(durations, d)
		}
	}
	if len(durations) == 0 {
		return "-"
	}
	slices.Sort(durations)
	return fmt.Sprint(durations[len(durations)/2].Milliseconds())
}
