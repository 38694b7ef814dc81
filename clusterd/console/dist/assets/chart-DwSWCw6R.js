const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-DIiTH3BP.js","assets/index-CpV4a_bw.js","assets/index-C8UW_s6R.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-CpV4a_bw.js";const t=_(()=>o(()=>import("./plot-DIiTH3BP.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
