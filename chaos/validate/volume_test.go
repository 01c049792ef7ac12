package validate

import (
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
)

// newIO returns a request to sector 7 that starts at the given second and takes half a second.
func newIO(kind model.IOKind, at time.Duration, versions ...uint64) model.IO {
	return model.IO{Kind: kind, Sector: 7, Versions: versions, Call: at * second, Return: at*second + second/2, Outcome: model.Known}
}

func TestSectorCheckFindsWrongReads(t *testing.T) {
	write := func(at time.Duration, versions ...uint64) model.IO { return newIO(model.IOWrite, at, versions...) }
	read := func(at time.Duration, versions ...uint64) model.IO { return newIO(model.IORead, at, versions...) }
	flush := func(at time.Duration) model.IO { return newIO(model.IOFlush, at) }
	fua := func(io model.IO) model.IO { io.IsFUA = true; return io }
	slow := func(io model.IO) model.IO { io.Return += 5 * second; return io }
	failed := func(io model.IO) model.IO { io.Outcome = model.Unknown; return io }
	abandoned := func(io model.IO) model.IO { io.MayBeInTransit = true; return failed(io) }
	type ios = []model.IO
	for _, test := range []struct {
		name string
		ios  ios
		loss time.Duration // the second of an announced loss, or 0
		want string
	}{
		{"new volume", ios{read(1, 0)}, 0, ""},
		{"newest write", ios{write(1, 1), write(2, 2), read(3, 2)}, 0, ""},
		{"garbage", ios{write(1, 1), read(2, model.Garbage)}, 0, "no client has written"},
		{"write from the future", ios{read(1, 1), write(2, 1)}, 0, "no client has written"},
		{"second sector is stale", ios{write(1, 1, 1), write(2, 2, 2), read(3, 2, 1)}, 0, "sector 8"},
		{"acknowledged write lost", ios{write(1, 1), write(2, 2), read(4, 1)}, 0, "version 2 was acknowledged"},
		{"announced loss", ios{write(1, 1), write(2, 2), read(4, 1)}, 3, ""},
		{"announced loss tears a write", ios{write(1, 1, 1), read(4, 1, 0), read(5, 1, 0)}, 3, ""},
		{"loss before the write", ios{write(2, 1), read(4, 0)}, 1, "version 1 was acknowledged"},
		{"loss after the read", ios{write(1, 1), read(2, 0)}, 4, "version 1 was acknowledged"},
		{"flushed write lost", ios{write(1, 1), flush(2), read(4, 0)}, 3, "version 1 was flushed"},
		{"write with FUA lost", ios{fua(write(1, 1)), read(4, 0)}, 3, "version 1 was flushed"},
		{"flush during the write", ios{slow(write(1, 1)), flush(2), read(9, 0)}, 8, ""},
		{"flush after the loss", ios{write(1, 1), flush(4), read(5, 0)}, 3, ""},
		{"trim", ios{fua(write(1, 1)), write(2, 0), read(3, 0)}, 0, ""},
		{"trim lost", ios{write(1, 1), write(2, 0), read(3, 1)}, 0, "(zeros) was acknowledged"},
		{"write after a trim lost", ios{write(1, 0), fua(write(2, 1)), read(4, 0)}, 3, "version 1 was flushed"},
		{"reads during a write", ios{slow(write(1, 1)), read(2, 0), read(3, 1)}, 0, ""},
		{"read data disappears", ios{slow(failed(write(1, 1))), read(2, 1), read(8, 0)}, 0, "version 1 was read"},
		{"read data disappears with a loss", ios{failed(write(1, 1)), read(2, 1), read(4, 0)}, 3, ""},
		{"failed write has no effect", ios{failed(write(1, 1)), read(2, 0), read(3, 0)}, 0, ""},
		{"failed write appears later", ios{failed(write(1, 1)), read(2, 0), read(3, 1)}, 0, "(zeros) was read"},
		{"failed write overtakes", ios{failed(write(1, 1)), write(2, 2), read(3, 1)}, 0, "version 2 was acknowledged"},
		{"lost write returns", ios{write(1, 1), read(4, 0), read(5, 1)}, 3, "(zeros) was read"},
		{"abandoned write arrives late", ios{abandoned(write(1, 1)), fua(write(2, 2)), read(3, 2), read(4, 1)}, 0, ""},
		{"abandoned write disappears", ios{abandoned(write(1, 1)), read(2, 1), read(3, 0)}, 0, "version 1 was read"},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := model.VolumeHistory{IOs: test.ios}
			if test.loss > 0 {
				v.Losses = []time.Duration{test.loss * second}
			}
			expectVolumeViolation(t, "sectors right", model.History{Volume: v}, model.Final{}, test.want)
		})
	}
}

func TestVolumeChecksFindBrokenPromises(t *testing.T) {
	attachments := func(ids ...string) (all []model.Attachment) {
		for i, id := range ids {
			at := time.Duration(i) * 10 * second
			all = append(all, model.Attachment{ID: id, Call: at, Return: at + second})
		}
		return all
	}
	loss := []time.Duration{5 * second}
	blackout := []model.Fault{{Kind: "blackout", Target: model.WholeCluster}}
	primary := model.Mirror{Node: "n1", State: "active", Sum: "x"}
	for _, test := range []struct {
		name, check string
		volume      model.VolumeHistory
		faults      []model.Fault
		mirrors     []model.Mirror
		want        string
	}{
		{name: "error reply", check: "no I/O errors", volume: model.VolumeHistory{Errors: []string{"error 5"}}, want: "error 5"},
		{name: "same attachment", check: "stays attached", volume: model.VolumeHistory{Attachments: attachments("a", "a")}},
		{name: "detached", check: "stays attached", volume: model.VolumeHistory{Attachments: attachments("a", "b", "b")}, want: "attachment a ended"},
		{name: "detached by a loss", check: "stays attached", volume: model.VolumeHistory{Attachments: attachments("a", "b"), Losses: loss}},
		{name: "detached again", check: "stays attached", volume: model.VolumeHistory{Attachments: attachments("a", "b", "c"), Losses: loss}, want: "attachment b ended"},
		{name: "blackout", check: "losses explained", volume: model.VolumeHistory{Losses: loss}, faults: blackout},
		{name: "two nodes", check: "losses explained", volume: model.VolumeHistory{Losses: loss}, faults: []model.Fault{{Kind: "power", Target: "n1"}, {Kind: "kill", Target: "n2"}}},
		{name: "one node", check: "losses explained", volume: model.VolumeHistory{Losses: loss}, faults: []model.Fault{{Kind: "power", Target: "n1"}}, want: "at 5s"},
		{name: "only processes", check: "losses explained", volume: model.VolumeHistory{Losses: loss}, faults: []model.Fault{{Kind: "kill", Target: "n1"}, {Kind: "kill", Target: "n2"}}, want: "at 5s"},
		{name: "equal files", check: "mirrors equal", mirrors: []model.Mirror{primary, {Node: "n2", State: "in_sync", Sum: "x"}}},
		{name: "different files", check: "mirrors equal", mirrors: []model.Mirror{primary, {Node: "n2", State: "in_sync", Sum: "y"}}, want: "differs"},
		{name: "mirror stays out", check: "mirrors equal", mirrors: []model.Mirror{primary, {Node: "n2", State: "out_of_sync"}}, want: "n2 is out_of_sync"},
	} {
		t.Run(test.name, func(t *testing.T) {
			expectVolumeViolation(t, test.check, model.History{Volume: test.volume, Faults: test.faults}, model.Final{Mirrors: test.mirrors}, test.want)
		})
	}
}

// expectVolumeViolation expects one violation of a check that contains want, or none if it is empty.
func expectVolumeViolation(t *testing.T, check string, h model.History, f model.Final, want string) {
	t.Helper()
	for _, v := range SynchronousVolume(h, f) {
		if v.Check == check {
			expectViolation(t, v.Violations, slices.DeleteFunc([]string{want}, func(word string) bool { return word == "" })...)
			return
		}
	}
	t.Errorf("no check is called %q", check)
}
