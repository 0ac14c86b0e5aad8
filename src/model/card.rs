//! Rounds the memory of a GPU to the size with which it is sold, so that `--gpu-mem 24G` finds it.
//!
//! Drivers report less than the nominal size: error correction takes a sixteenth on many cards, and
//! the driver reserves some. An RTX 4090 reports 24,564 MiB, an L40S 46,068 MiB. Users who write
//! `--gpu-mem 24G` or `48G` mean the nominal size.

const GIB: u64 = 1 << 30;

/// Nominal sizes of GPUs and MIG slices, in GiB. For a size that is missing here, the reported
/// memory is rounded up to whole GiB.
const SIZES: [u64; 29] = [
    1, 2, 3, 4, 5, 6, 8, 10, 11, 12, 16, 18, 20, 22, 24, 32, 40, 48, 64, 72, 80, 94, 96, 128, 141,
    180, 192, 256, 288,
];

/// The nominal memory of a GPU in bytes, from the memory that its driver reports.
pub fn card_memory(reported: u64) -> u64 {
    let sold = SIZES.map(|gib| gib * GIB).into_iter().find(|size| *size >= reported);
    // Every known card reports at least 92 % of its nominal size.
    sold.filter(|size| reported >= size / 100 * 92)
        .unwrap_or_else(|| reported.div_ceil(GIB).saturating_mul(GIB))
}

/// Whether this is the name of a model of AMD. Nodes of earlier versions report it without the
/// maker.
pub(crate) fn is_amd(model: &str) -> bool {
    ["AMD", "Radeon", "Instinct"].iter().any(|word| model.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Model, memory reported by `nvidia-smi` in MiB, and nominal size in GiB.
    const CARDS: [(&str, u64, u64); 53] = [
        ("GTX 1650", 3_911, 4),
        ("Quadro P2000", 5_059, 5),
        ("RTX 2060", 5_934, 6),
        ("RTX 3070", 7_982, 8),
        ("Tesla M60, ECC", 7_613, 8),
        ("RTX 3080", 10_240, 10),
        ("RTX 3080, newer driver", 10_018, 10),
        ("A100 slice 1g.10gb", 9_728, 10),
        ("GTX 1080 Ti", 11_178, 11),
        ("RTX 2080 Ti", 11_264, 11),
        ("RTX 2080 Ti, newer driver", 11_019, 11),
        ("Tesla K80", 11_441, 12),
        ("RTX 3060", 12_053, 12),
        ("RTX 4070 Ti", 12_282, 12),
        ("T4", 15_360, 16),
        ("T4, older driver", 15_079, 16),
        ("P100", 16_280, 16),
        ("V100-16GB", 16_160, 16),
        ("RTX A4000, ECC", 15_352, 16),
        ("RTX 4080", 16_376, 16),
        ("RTX 5080", 16_303, 16),
        ("RTX A4500", 20_470, 20),
        ("A100 slice 3g.20gb", 19_968, 20),
        ("RTX 4090", 24_564, 24),
        ("RTX 3090", 24_576, 24),
        ("RTX 3090, newer driver", 24_268, 24),
        ("A10", 23_028, 24),
        ("A10G", 22_731, 24),
        ("L4", 23_034, 24),
        ("P40", 22_919, 24),
        ("Quadro RTX 6000, ECC", 22_698, 24),
        ("A30", 24_258, 24),
        ("V100-32GB", 32_510, 32),
        ("RTX 5090", 32_607, 32),
        ("A100-40GB", 40_960, 40),
        ("A100-40GB, newer driver", 40_536, 40),
        ("L40S", 46_068, 48),
        ("L40S, newer driver", 45_589, 48),
        ("A40", 45_634, 48),
        ("RTX A6000", 49_140, 48),
        ("RTX A6000, newer driver", 48_685, 48),
        ("A100-80GB", 81_920, 80),
        ("A100-80GB, newer driver", 81_251, 80),
        ("H100 80GB", 81_559, 80),
        ("H100 NVL", 95_830, 94),
        ("GH200", 97_871, 96),
        ("RTX PRO 6000 Blackwell", 97_887, 96),
        ("GB10, unified memory", 122_570, 128),
        ("H200", 143_771, 141),
        ("B200", 183_359, 180),
        ("MI300X", 196_592, 192),
        ("B300", 275_040, 288),
        ("not in the list", 220_000, 215),
    ];

    #[test]
    fn a_card_has_the_memory_that_it_is_sold_with() {
        for (card, mib, gib) in CARDS {
            assert_eq!(card_memory(mib << 20) / GIB, gib, "{card}");
        }
        assert_eq!(card_memory(0), 0, "a driver that does not say");
    }
}
