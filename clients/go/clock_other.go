//go:build !linux

package thane

import "time"

// instant is a reading of a clock that keeps running while the machine is suspended, as leases do. Go's monotonic clock
// may stop, and the wall clock may be set back, so the one that has advanced more counts.
type instant time.Time

func now() instant { return instant(time.Now()) }

func (i instant) elapsed() time.Duration {
	monotonic := time.Since(time.Time(i))
	if wall := time.Since(time.Time(i).Round(0)); wall > monotonic {
		return wall
	}
	return monotonic
}
