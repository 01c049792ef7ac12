package mirror

import (
	"cmp"
	"time"

	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// units are the sizes into which a replica divides its work. The simulation reduces them, so that a
// volume of a few blocks crosses their boundaries. Zero stands for the default, which is the maximum.
type units struct {
	regionSize, scrubStep, compareStep, sumsWindow int64
	shortCatchUp                                   int64
	stampsPerPage, sumsPerPage                     int
	unitsPerBookmark, pagesInBarrier               int
	minSharedPayload                               int
	saveInterval                                   time.Duration
	changeShape                                    changes.Shape
	logShape                                       writelog.Shape
}

func (u units) withDefaults() units {
	u.regionSize = cmp.Or(u.regionSize, defaultRegionSize)
	u.scrubStep = cmp.Or(u.scrubStep, ScrubStepSize)
	u.compareStep = cmp.Or(u.compareStep, maxCompareSize)
	u.sumsWindow = cmp.Or(u.sumsWindow, sumsWindow)
	u.shortCatchUp = cmp.Or(u.shortCatchUp, shortCatchUp)
	u.stampsPerPage = cmp.Or(u.stampsPerPage, stampsPerPage)
	u.unitsPerBookmark = cmp.Or(u.unitsPerBookmark, unitsPerBookmark)
	u.pagesInBarrier = cmp.Or(u.pagesInBarrier, pagesInBarrier)
	u.saveInterval = cmp.Or(u.saveInterval, saveInterval)
	u.minSharedPayload = cmp.Or(u.minSharedPayload, minSharedPayload)
	return u
}
