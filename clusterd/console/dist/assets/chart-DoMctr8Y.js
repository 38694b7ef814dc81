const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-BKB1DikR.js","assets/index-Mkfgvd1j.js","assets/index-6N_B_B-x.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{x as _,_ as o}from"./index-Mkfgvd1j.js";const t=_(()=>o(()=>import("./plot-BKB1DikR.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
