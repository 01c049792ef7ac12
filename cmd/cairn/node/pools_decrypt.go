package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/crypt"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Decryption copies the plaintext of a replica in the pools of a stopped node to a new file.
type Decryption struct {
	Replica string // its ID, or the Name or Path of its ReplayedReplica
	File    string
	OpenKey func(cairn.VolumeKeyID) ([]byte, error)
}

// Run applies the replica's write log, and creates the file. It leaves no file after an error.
func (d Decryption) Run(ctx context.Context, config Config, open map[string]OpenPool) (done ReplayedReplica, err error) {
	var ids []string
	var poolName string
	failures := visitOfflinePools(ctx, config, open, func(pool volume.Pool, c PoolConfig) []error {
		objects, errs := listSynchronousReplicas(ctx, pool, c.Path)
		for _, o := range objects {
			if d.Replica == string(o.ID) || d.Replica == o.Root || d.Replica == replica.ParseLabel(o.Label).Name {
				ids, poolName = append(ids, string(o.ID)), c.Name
			}
		}
		return errs
	})
	switch {
	case len(ids) > 1:
		return done, fmt.Errorf("replica %.200q: matches %s; give one of these IDs: %w", d.Replica, strings.Join(ids, " and "), cairn.ErrInvalid)
	case len(ids) == 0 && len(failures) > 0:
		return done, failures[0]
	case len(ids) == 0:
		return done, fmt.Errorf("replica %.200q: is in no pool of this node: %w", d.Replica, cairn.ErrNotFound)
	}
	isDone := false
	failures = visitOfflinePools(ctx, config, open, func(pool volume.Pool, c PoolConfig) []error {
		if c.Name == poolName {
			done, err = d.decrypt(ctx, pool, cairn.ReplicaID(ids[0]))
			isDone = true
		}
		return nil
	})
	if !isDone {
		return done, cmp.Or(errors.Join(failures...), fmt.Errorf("pool %q: was removed meanwhile: %w", poolName, cairn.ErrStale))
	}
	if err != nil {
		return done, fmt.Errorf("replica %s: %w", ids[0], err)
	}
	return done, nil
}

func (d Decryption) decrypt(ctx context.Context, pool volume.Pool, id cairn.ReplicaID) (done ReplayedReplica, err error) {
	object, err := pool.Stat(ctx, id)
	if err != nil {
		return done, err
	}
	record, err := replica.ReadKeyRecord(ctx, pool, object)
	if err != nil {
		return done, err
	}
	cipher, err := d.openCipher(object, record.Key)
	if err != nil {
		return done, err
	}
	if done, err = replayReplica(ctx, pool, object, false); errors.Is(err, mirror.ErrLogDamaged) {
		return done, fmt.Errorf("%w; use another node's replica, or first force a replay", err)
	} else if err != nil {
		return done, err
	}
	file, err := os.OpenFile(d.File, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return done, fmt.Errorf("%s: exists and is not overwritten: %w", d.File, cairn.ErrExists)
	} else if err != nil {
		return done, err
	}
	if err := cmp.Or(volume.Decrypt(ctx, pool, object, record, cipher, file), file.Sync(), file.Close()); err != nil {
		return done, errors.Join(err, os.Remove(d.File))
	}
	return done, nil
}

func (d Decryption) openCipher(object drivers.Object, id cairn.VolumeKeyID) (*crypt.Cipher, error) {
	if id == "" {
		return nil, fmt.Errorf("is not encrypted; replay its log, and read %s: %w", object.Root, cairn.ErrPrecondition)
	}
	secret, err := d.OpenKey(id)
	if err != nil {
		return nil, err
	}
	defer clear(secret)
	return crypt.NewCipher(secret)
}
