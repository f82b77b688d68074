//! A table of equally wide rows that grows and shrinks by small pages. No change copies the table,
//! and a full cache gets memory back as soon as rows are removed.
#![expect(
    clippy::indexing_slicing,
    reason = "row numbers come from the index, never from a client"
)]

/// Page sizes that the allocator serves without padding.
const SMALL_PAGES: [usize; 4] = [8192, 10_240, 12_288, 14_336];

/// Rows of `width` elements, numbered from 0 without gaps.
pub(crate) struct Rows<T> {
    pages: Vec<Box<[T]>>,
    width: usize,
    page_elements: usize,
    page_rows: u32,
    /// 2^64 / `page_rows`, rounded up. It turns the division in each access into a multiplication.
    reciprocal: u64,
    len: u32,
}

impl<T: Copy + Default> Rows<T> {
    pub fn new(width: usize) -> Self {
        let row_bytes = width * size_of::<T>();
        let small = SMALL_PAGES.into_iter().filter(|page| page / row_bytes >= 4);
        let page_bytes = small
            .min_by_key(|page| page % row_bytes * 64 / page)
            .unwrap_or_else(|| (16 * row_bytes).next_power_of_two());
        let page_rows = u32::try_from(page_bytes / row_bytes).unwrap_or(u32::MAX);
        Rows {
            pages: Vec::new(),
            width,
            page_elements: page_bytes / size_of::<T>(),
            page_rows,
            reciprocal: u64::MAX / u64::from(page_rows) + 1,
            len: 0,
        }
    }

    pub fn len(&self) -> u32 {
        self.len
    }

    /// The allocated bytes.
    pub fn memory(&self) -> usize {
        self.pages.len() * self.page_elements * size_of::<T>()
            + self.pages.capacity() * size_of::<Box<[T]>>()
    }

    #[inline]
    pub fn row(&self, number: u32) -> &[T] {
        let (page, start) = self.locate(number);
        &self.pages[page][start..][..self.width]
    }

    #[inline]
    pub fn row_mut(&mut self, number: u32) -> &mut [T] {
        let (page, start) = self.locate(number);
        &mut self.pages[page][start..][..self.width]
    }

    /// Appends a row and returns its number. The row may hold what an earlier one left there.
    pub fn push(&mut self) -> u32 {
        if self.len as usize == self.pages.len() * self.page_rows as usize {
            self.pages.push(vec![T::default(); self.page_elements].into());
        }
        self.len += 1;
        self.len - 1
    }

    /// Removes a row by moving the last one into its place. Returns whether a row has moved.
    pub fn swap_remove(&mut self, number: u32) -> bool {
        let last = self.len - 1;
        let ((from_page, from), (to_page, to)) = (self.locate(last), self.locate(number));
        match self.pages.get_disjoint_mut([from_page, to_page]) {
            Ok([source, target]) => {
                target[to..][..self.width].copy_from_slice(&source[from..][..self.width]);
            }
            Err(_) => self.pages[to_page].copy_within(from..from + self.width, to),
        }
        self.len = last;
        self.release();
        number != last
    }

    fn release(&mut self) {
        let page_rows = self.page_rows as usize;
        if self.len == 0 {
            self.pages = Vec::new();
        } else if self.len as usize + page_rows / 2 <= (self.pages.len() - 1) * page_rows {
            // The slack of half a page keeps a steady turnover from allocating at every insert.
            self.pages.pop();
            if self.pages.len() * 4 <= self.pages.capacity() {
                self.pages.shrink_to(self.pages.capacity() / 2);
            }
        }
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "a page number is below a row number")]
    fn locate(&self, number: u32) -> (usize, usize) {
        debug_assert!(number < self.len);
        let page = (u128::from(self.reciprocal).wrapping_mul(number.into()) >> 64) as usize;
        let row = (number as usize).wrapping_sub(page.wrapping_mul(self.page_rows as usize));
        (page, row.wrapping_mul(self.width))
    }
}

const MAP_PAGE: usize = 1024;
const ABSENT: u32 = u32::MAX;

/// Maps the caller's ids to row numbers. A page exists only while one of its ids is present.
#[derive(Default)]
pub(crate) struct IdMap {
    pages: Vec<Option<MapPage>>,
    allocated: usize,
}

struct MapPage {
    rows: Box<[u32; MAP_PAGE]>,
    present: usize,
}

impl IdMap {
    #[inline]
    pub fn get(&self, id: u32) -> Option<u32> {
        let page = self.pages.get(id as usize / MAP_PAGE)?.as_ref()?;
        Some(page.rows[id as usize % MAP_PAGE]).filter(|row| *row != ABSENT)
    }

    pub fn set(&mut self, id: u32, row: u32) {
        let number = id as usize / MAP_PAGE;
        if self.pages.len() <= number {
            self.pages.resize_with(number + 1, || None);
        }
        let page = self.pages[number].get_or_insert_with(|| {
            self.allocated += 1;
            MapPage { rows: Box::new([ABSENT; MAP_PAGE]), present: 0 }
        });
        let before = std::mem::replace(&mut page.rows[id as usize % MAP_PAGE], row);
        page.present += usize::from(before == ABSENT);
    }

    /// Removes an id that is present.
    pub fn remove(&mut self, id: u32) {
        let entry = &mut self.pages[id as usize / MAP_PAGE];
        let Some(page) = entry else { unreachable!("the id {id} is not in the index") };
        page.rows[id as usize % MAP_PAGE] = ABSENT;
        page.present -= 1;
        if page.present == 0 {
            *entry = None;
            self.allocated -= 1;
        }
        if self.allocated == 0 {
            self.pages = Vec::new();
        }
    }

    /// The allocated bytes.
    pub fn memory(&self) -> usize {
        self.allocated * size_of::<[u32; MAP_PAGE]>()
            + self.pages.capacity() * size_of::<Option<MapPage>>()
    }
}
