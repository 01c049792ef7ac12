package fsm

import (
	"fmt"
	"reflect"

	"github.com/tinylib/msgp/msgp"

	"github.com/cairn-storage/cairn"
)

// Meta is the metadata of a command, such as its requester and time.
type Meta struct {
	Token string // idempotency token; "" for commands that are never retried, such as reports
	At    int64  // Unix nanoseconds, set by the proposer; the state machine's only clock
	Actor string // requester: "user/alice", "node/<id>" or "cluster"
	// Address and Via are the client address and front end of a user's request. Older nodes cannot
	// decode them: see KnownTo.
	Address string `since:"3"`
	Via     string `since:"3"`
	// Task is the ID for the command's task, if NeedsTaskID reports true. A command that carries
	// its own task ID keeps that ID.
	Task cairn.TaskID `since:"8"`
	// Project is set if the request is confined to one project. The limits for project members then
	// apply to the request, whatever the role of the user.
	Project cairn.ProjectID `since:"8"`
	// Fingerprint is a hash of the request's values, or 0. A retry must have the same fingerprint.
	Fingerprint uint64 `since:"8"`
	// Creator is stored in the shares, snapshots, groups and documents that the command creates.
	Creator string `since:"8"`
}

// KnownTo returns m without the fields that nodes of the given command version cannot decode.
func (m Meta) KnownTo(version uint32) Meta {
	if version < eventArgsVersion {
		m.Address, m.Via = "", ""
	}
	if version < TasksVersion {
		m.Task, m.Fingerprint = "", 0
	}
	if version < tenancyVersion {
		m.Project = ""
	}
	if version < annotationsVersion {
		m.Creator = ""
	}
	return m
}

// Encode serializes a command for the log: the op number, then the msgpack array [Meta, Command].
func Encode(meta Meta, c Command) []byte {
	const initialCap = 512 // large enough for most commands
	data := msgp.AppendArrayHeader(append(make([]byte, 0, initialCap), byte(c.opCode())), 2)
	data = layoutOf(reflect.TypeFor[Meta]()).appendEncoded(data, reflect.ValueOf(meta))
	return layoutOf(reflect.TypeOf(c)).appendEncoded(data, reflect.ValueOf(c))
}

// Decode parses the output of Encode. It returns cairn.ErrCorrupt for malformed bytes, and
// cairn.ErrUpgrade for an unknown op number.
func Decode(data []byte) (Meta, Command, error) {
	if len(data) == 0 {
		return Meta{}, nil, fmt.Errorf("command: empty: %w", cairn.ErrCorrupt)
	}
	construct, ok := ops[Op(data[0])]
	if !ok {
		return Meta{}, nil, fmt.Errorf("command: op %d is not known to this version: %w", data[0], cairn.ErrUpgrade)
	}
	meta, c := Meta{}, construct()
	d := decoder{rest: data[1:]}
	if readNext(&d, msgp.ReadArrayHeaderBytes) != 2 {
		return Meta{}, nil, fmt.Errorf("command %T: want an array of 2: %w", c, cairn.ErrCorrupt)
	}
	d.readValue(layoutOf(reflect.TypeFor[Meta]()), reflect.ValueOf(&meta).Elem())
	d.readValue(layoutOf(reflect.TypeOf(c)).element, reflect.ValueOf(c).Elem())
	if err := d.finish(); err != nil {
		return Meta{}, nil, fmt.Errorf("command %T: %w", c, err)
	}
	return meta, c, nil
}
