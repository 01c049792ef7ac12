package volume

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/crypt"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

const (
	// encryptionPiece is how much of a volume a conversion locks at a time.
	encryptionPiece = 1 << 20
	// encryptionStep is how much EncryptFrom reads before it flushes and returns.
	encryptionStep = 16 << 20
	// encryptionWindow is how far it searches for data.
	encryptionWindow = 256 << 20
)

// Encryption specifies the layer that encrypts a volume. The zero value means that it has none.
type Encryption struct {
	Cipher *crypt.Cipher
	// SnapshotCipher is nil if all snapshots have Cipher.
	SnapshotCipher crypt.SnapshotCipher
	// Base is set while the volume may have plaintext. ../crypt/DESIGN.md describes the conversion.
	Base cairn.SnapshotID
}

// setEncryption replaces the layer. No request may be in progress. After an error none can follow.
func (p *Primary) setEncryption(ctx context.Context, e Encryption) (err error) {
	below := p.control.Primary
	p.top.layer, p.encryption = nil, e
	if p.base != nil {
		err, p.base = p.base.Close(), nil
	}
	switch {
	case err != nil:
		return fmt.Errorf("close the snapshot from before the encryption: %w", err)
	case e.Cipher == nil:
		p.top.layer = below
	case e.Base == "":
		p.top.layer = crypt.NewPrimary(below, e.Cipher, e.SnapshotCipher)
	default:
		if p.base, err = below.OpenSnapshot(ctx, e.Base); err != nil {
			// Do not wrap the error, whose sentinel would describe the live replica.
			return fmt.Errorf("is partly encrypted, and cannot be read without snapshot %s: %s", e.Base, err.Error())
		}
		p.top.layer = crypt.NewConverter(below, p.base, e.Cipher, e.SnapshotCipher)
		context.AfterFunc(p.term, p.closeBase)
	}
	return nil
}

// closeBase runs after the term. It waits for requests that hang on the disk.
func (p *Primary) closeBase() {
	_ = p.top.exclusively(context.Background(), func() error { // The base was only read.
		if p.base == nil {
			return nil
		}
		base := p.base
		p.top.layer, p.base = nil, nil
		return base.Close()
	})
}

// Term returns a context that is done when the term has ended.
func (p *Primary) Term() context.Context { return p.term }

// StartEncryption takes the base of a plain volume, and calls commit before any later request. commit
// returns the encryption that the cluster has decided on, which may be none. If it fails, the
// decision is unknown, so the term ends.
func (p *Primary) StartEncryption(ctx context.Context, base cairn.SnapshotID, commit func() (Encryption, error)) error {
	take, err := p.PrepareSnapshot(ctx, false)
	if err != nil {
		return err
	}
	return p.top.exclusively(ctx, func() error {
		switch {
		case p.top.layer == nil:
			return mirror.ErrStopped
		case p.encryption.Cipher != nil:
			return fmt.Errorf("is already encrypted: %w", cairn.ErrStale)
		}
		if err := take(ctx, base); err != nil {
			return err
		}
		if err := p.Flush(ctx); err != nil { // Each member responds after it has the base.
			return err
		}
		e, err := commit()
		if err == nil {
			err = p.setEncryption(ctx, e)
		}
		if err != nil {
			p.top.layer = nil
			p.endTerm(fmt.Errorf("start the encryption: %w", err))
		}
		return err
	})
}

// EncryptFrom durably encrypts some of the plaintext from an offset on, and returns where to continue,
// also after an error. That is cairn.ErrNoSpace while a pool is nearly full. pace may be nil.
func (p *Primary) EncryptFrom(ctx context.Context, offset int64, pace func(context.Context, int) error) (next int64, _ error) {
	window := drivers.Range{Start: offset, End: min(p.Size(), offset+encryptionWindow)}
	data, err := p.Extents(ctx, window)
	if err != nil {
		return offset, err
	}
	var read, written int64
	admit := func(bytes int64, write func() error) error {
		written += bytes
		return p.Limiter.WriteInBackground(bytes, write)
	}
	next = window.End
	for piece := range block.Ranges(data).Pieces(encryptionPiece) {
		if read >= encryptionStep {
			next = piece.Start
			break
		}
		if read += piece.Len(); pace != nil {
			err = pace(ctx, int(piece.Len()))
		}
		if err == nil {
			err = p.encryptPiece(ctx, piece, admit)
		}
		if err != nil {
			return piece.Start, err
		}
	}
	if written > 0 {
		err = p.Flush(ctx)
	}
	return next, err
}

func (p *Primary) encryptPiece(ctx context.Context, r drivers.Range, admit crypt.Admit) error {
	return p.top.pass(ctx, func() error {
		if converter, ok := p.top.layer.(crypt.Converter); ok {
			return converter.Convert(ctx, r, admit)
		}
		return nil
	})
}

// NeedsBase reports whether the volume may have both plaintext and ciphertext.
func (p *Primary) NeedsBase(ctx context.Context) (needs bool, err error) {
	err = p.top.pass(ctx, func() error { needs = p.base != nil; return nil })
	return needs, err
}

// ReleaseBase closes the base. EncryptFrom has covered the whole volume in this term.
func (p *Primary) ReleaseBase(ctx context.Context) error {
	if err := p.Flush(ctx); err != nil {
		return err
	}
	return p.top.exclusively(ctx, func() error {
		if p.top.layer == nil {
			return mirror.ErrStopped
		}
		e := p.encryption
		e.Base = ""
		err := p.setEncryption(ctx, e)
		if err != nil {
			p.endTerm(err)
		}
		return err
	})
}
